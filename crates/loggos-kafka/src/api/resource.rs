//! The topics, brokers and consumer groups that configuration requests refer to.

use super::admin::write_result;
use crate::brokers::Cluster;
use crate::error::{Code, Failure};
use crate::groups::NAME_BYTES_MAX;
use crate::topics::check_name;
use crate::wire::{Decoded, Reader, Writer};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Resource {
    kind: i8,
    name: String,
}

pub(super) enum Target<'a> {
    Topic(&'a str),
    /// A broker's id, or the empty string for all brokers.
    Broker(&'a str),
    Group(&'a str),
}

impl Resource {
    pub(super) fn decode(input: &mut Reader) -> Decoded<Resource> {
        Ok(Resource { kind: input.i8()?, name: input.string()? })
    }

    pub(super) fn target(&self, cluster: &Cluster) -> Result<Target<'_>, Failure> {
        let name = self.name.as_str();
        let is_known = |id: i32| cluster.knows(id) && id.to_string() == name;
        match self.kind {
            TOPIC => check_name(name).map(|()| Target::Topic(name)),
            BROKER if name.is_empty() || name.parse().is_ok_and(is_known) => {
                Ok(Target::Broker(name))
            }
            BROKER => Err(Code::InvalidRequest.because("no broker has this id")),
            GROUP if (1..=NAME_BYTES_MAX).contains(&name.len()) => Ok(Target::Group(name)),
            GROUP => Err(Code::InvalidRequest.because("the group's name is empty or too long")),
            _ => Err(Code::InvalidRequest.because("only topics, brokers and groups have settings")),
        }
    }

    /// Writes the error code, error message, resource type and resource name.
    pub(super) fn write_result<T>(&self, out: &mut Writer, result: &Result<T, Failure>) {
        write_result(out, result, 0);
        out.i8(self.kind);
        out.string(&self.name);
    }
}
