//! The test client's requests for metadata, topics and their settings. Changes return error codes.

use std::collections::BTreeMap;

use loggos_kafka::Code;
use loggos_kafka::wire::{Reader, Writer};

use super::client::Kafka;
use crate::harness::wait_for;

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const TIMEOUT_MS: i32 = 30_000;

pub(super) struct Metadata {
    /// The addresses by broker id.
    pub brokers: BTreeMap<i32, String>,
    /// Each topic's name, with its partitions' leaders or its error code.
    pub topics: Vec<(String, Result<Vec<i32>, i16>)>,
}

/// Skips the throttle time and the length of the array that follows it.
fn first_result(mut response: Reader) -> Reader {
    _ = (response.i32(), response.i32());
    response
}

impl Kafka {
    /// Describes all topics if there are no names.
    pub(super) fn metadata(&mut self, names: &[&str], may_create: bool) -> Metadata {
        let mut response = self.call(3, 4, |out| {
            if names.is_empty() {
                out.null_array()
            } else {
                out.array(names.to_vec(), Writer::string)
            }
            out.bool(may_create);
        });
        _ = response.i32();
        let brokers = response.structs(|input| {
            let broker = (input.i32()?, format!("{}:{}", input.string()?, input.i32()?));
            input.nullable_string().and(Ok(broker))
        });
        _ = (response.string(), response.i32());
        let topics = response.structs(|input| {
            let (code, name, _is_internal) = (input.i16()?, input.string()?, input.bool()?);
            let leaders = input.structs(|input| {
                let (_code, _index, leader) = (input.i16()?, input.i32()?, input.i32()?);
                input.array(Reader::i32).and(input.array(Reader::i32)).and(Ok(leader))
            })?;
            Ok((name, if code == 0 { Ok(leaders) } else { Err(code) }))
        });
        Metadata { brokers: brokers.unwrap().into_iter().collect(), topics: topics.unwrap() }
    }

    pub(super) fn partition_count(&mut self, name: &str, may_create: bool) -> Result<usize, i16> {
        wait_for("Metadata has a final answer", || {
            let (_, leaders) = self.metadata(&[name], may_create).topics.remove(0);
            (leaders != Err(Code::LeaderNotAvailable.into())).then(|| Ok(leaders?.len()))
        })
    }

    /// Looks a topic up by its name or else its id. Returns the error code, the name and the id.
    pub(super) fn identify(&mut self, name: Option<&str>, id: u128) -> (i16, Option<String>, u128) {
        let mut body = Writer::new(12, true);
        body.tags();
        body.structs([name], |out, name| {
            out.uuid(id);
            out.nullable_string(name);
        });
        body.bool(false);
        body.bool(false);
        body.tags();
        let response =
            self.call(3, 12, |out| body.into_bytes().iter().for_each(|byte| out.i8(*byte as i8)));
        let mut input = Reader::new(response.into_rest(), 12, true);
        _ = (input.tags(), input.i32());
        _ = input.structs(|of| Ok((of.i32()?, of.string()?, of.i32()?, of.nullable_string()?)));
        _ = (input.string(), input.i32(), input.i8());
        (input.i16().unwrap(), input.nullable_string().unwrap(), input.uuid().unwrap())
    }

    pub(super) fn topic_names(&mut self) -> Vec<String> {
        self.metadata(&[], false).topics.into_iter().map(|(name, _)| name).collect()
    }

    pub(super) fn create_topics(
        &mut self,
        names: &[impl AsRef<str>],
        partitions: i32,
        settings: &[[&str; 2]],
    ) -> Vec<i16> {
        let mut response = self.call(19, 4, |out| {
            out.structs(names, |out, name| {
                out.string(name.as_ref());
                out.i32(partitions);
                out.i16(-1i16);
                out.empty_array();
                out.structs(settings, |out, pair| pair.iter().for_each(|text| out.string(text)));
            });
            out.i32(TIMEOUT_MS);
            out.bool(false);
        });
        _ = response.i32();
        let results =
            response.structs(|input| Ok((input.string()?, input.i16()?, input.nullable_string()?)));
        results.unwrap().into_iter().map(|(_, code, _)| code).collect()
    }

    pub(super) fn delete_topics(&mut self, names: &[impl AsRef<str>]) -> Vec<i16> {
        let mut response = self.call(20, 3, |out| {
            out.array(names, |out, name| out.string(name.as_ref()));
            out.i32(TIMEOUT_MS);
        });
        _ = response.i32();
        response.structs(|input| input.string().and(input.i16())).unwrap()
    }

    pub(super) fn grow(&mut self, topic: &str, partitions: i32, is_dry_run: bool) -> i16 {
        let mut result = first_result(self.call(37, 1, |out| {
            out.array([topic], Writer::string);
            out.i32(partitions);
            out.null_array();
            out.i32(TIMEOUT_MS);
            out.bool(is_dry_run);
        }));
        result.string().and(result.i16()).unwrap()
    }

    /// Trims partition 0, and returns its first offset.
    pub(super) fn delete_records(&mut self, topic: &str, before: i64) -> Result<i64, i16> {
        let mut result = first_result(self.call(21, 1, |out| {
            out.array([topic], Writer::string);
            out.array([0], Writer::i32);
            out.i64(before);
            out.i32(TIMEOUT_MS);
        }));
        _ = (result.string(), result.i32(), result.i32());
        let (first, code) = (result.i64().unwrap(), result.i16().unwrap());
        if code == 0 { Ok(first) } else { Err(code) }
    }

    pub(super) fn configure(&mut self, topic: &str, name: &str, value: &str) -> i16 {
        self.alter((TOPIC, topic), name, value)
    }

    /// The empty id stands for all brokers.
    pub(super) fn configure_broker(&mut self, id: &str, name: &str, value: &str) -> i16 {
        self.alter((BROKER, id), name, value)
    }

    fn alter(&mut self, (kind, resource): (i8, &str), name: &str, value: &str) -> i16 {
        let response = self.call(44, 0, |out| {
            out.array([kind], Writer::i8);
            out.string(resource);
            out.array([name], Writer::string);
            out.i8(0);
            out.string(value);
            out.bool(false);
        });
        first_result(response).i16().unwrap()
    }

    pub(super) fn setting(&mut self, topic: &str, name: &str) -> Result<String, i16> {
        let mut result = first_result(self.call(32, 1, |out| {
            out.array([TOPIC], Writer::i8);
            out.string(topic);
            out.array([name], Writer::string);
            out.bool(false);
        }));
        let code = result.i16().unwrap();
        _ = (result.nullable_string(), result.i8(), result.string(), result.i32(), result.string());
        if code == 0 { Ok(result.string().unwrap()) } else { Err(code) }
    }
}
