//! DescribeCluster: the brokers, without any topics.

use super::call::Call;
use super::operations;
use crate::brokers::Broker;
use crate::caller::Caller;
use crate::error::Code;
use crate::wire::{Decoded, Reader, Writer};

#[derive(Debug)]
pub(super) struct DescribeCluster {
    wants_operations: bool,
}

pub(super) fn cluster_id(caller: &Caller) -> String {
    caller.app.client.cluster_id().map(|id| id.to_string()).unwrap_or_default()
}

pub(super) fn write_brokers(out: &mut Writer, brokers: &[Broker], rack_since: i16) {
    out.structs(brokers, |out, broker| {
        out.i32(broker.id);
        out.string(&broker.host);
        out.i32(broker.port.into());
        out.since(rack_since, |out| out.nullable_string(None));
    });
}

impl Call for DescribeCluster {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(DescribeCluster { wants_operations: input.bool()? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let cluster = caller.app.brokers.cluster().await;
        out.throttle_time();
        out.i16(Code::None);
        out.nullable_string(None);
        out.string(&cluster_id(caller));
        out.i32(cluster.controller);
        write_brokers(out, &cluster.brokers, 0);
        let permitted = self.wants_operations.then(|| operations::on_cluster(caller));
        out.i32(permitted.unwrap_or(operations::OMITTED));
    }
}
