//! DescribeCluster: the brokers, without any topics.

use super::admin::write_result;
use super::call::Call;
use super::operations;
use crate::brokers::Broker;
use crate::caller::Caller;
use crate::error::Code;
use crate::wire::{Decoded, Reader, Writer};

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

#[derive(Debug)]
pub(super) struct DescribeCluster {
    wants_operations: bool,
    endpoint_type: i8,
}

pub(super) fn cluster_id(caller: &Caller) -> String {
    caller.app.client.cluster_id().map(|id| id.to_string()).unwrap_or_default()
}

/// Writes a broker's id, and its address for the clients of a listener.
pub(super) fn write_broker(out: &mut Writer, broker: Option<&Broker>, listener: usize) {
    let (host, port) = broker.map(|broker| broker.address(listener)).unzip();
    out.i32(broker.map_or(-1, |broker| broker.id));
    out.string(host.unwrap_or_default());
    out.i32(port.map_or(-1, i32::from));
}

pub(super) fn write_brokers(
    out: &mut Writer,
    brokers: &[Broker],
    listener: usize,
    rack_since: i16,
) {
    out.structs(brokers, |out, broker| {
        write_broker(out, Some(broker), listener);
        out.since(rack_since, |out| out.nullable_string(broker.rack.as_deref()));
    });
}

impl Call for DescribeCluster {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        Ok(DescribeCluster {
            wants_operations: input.bool()?,
            endpoint_type: input.since(1, Reader::i8)?.unwrap_or(BROKERS),
        })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let cluster = caller.app.brokers.cluster().await;
        let result = match self.endpoint_type {
            BROKERS => Ok(()),
            CONTROLLERS => Err(Code::MismatchedEndpointType.because("Loggos has only brokers")),
            _ => Err(Code::UnsupportedEndpointType.because("this type of endpoint is unknown")),
        };
        out.throttle_time();
        write_result(out, &result, 0);
        out.since(1, |out| out.i8(BROKERS));
        out.string(&cluster_id(caller));
        out.i32(cluster.controller);
        write_brokers(out, &cluster.brokers, caller.listener, 0);
        let permitted = self.wants_operations.then(|| operations::on_cluster(caller));
        out.i32(permitted.unwrap_or(operations::OMITTED));
    }
}
