//! A service registry, in which an instance is healthy for as long as it renews its lease.

use bytes::Bytes;

use super::{folder_of, persist, wait_for_change};
use crate::kv::{KeyRange, KeySpace, KeyValue, KvError, LeaseId, Put, Range, Txn};

/// One running process of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Instance {
    /// The instance's name within the service.
    pub name: Bytes,
    /// The instance's address, or any other data that it publishes.
    pub address: Bytes,
}

/// The instances of a service, each under the key `SERVICE/NAME`.
///
/// Guarantee: each listing is a consistent snapshot. It includes every instance whose lease was
/// renewed within its time to live. A dead instance disappears about a second after that time.
#[derive(Clone, Debug)]
pub struct Registry {
    space: KeySpace,
    folder: Bytes,
}

impl Registry {
    /// Returns a handle to the registry of `service`.
    pub fn new(space: &KeySpace, service: impl AsRef<[u8]>) -> Registry {
        Registry { space: space.clone(), folder: folder_of(service.as_ref()) }
    }

    /// Registers an instance until `lease` ends, replacing any instance with the same name.
    pub async fn register(&self, instance: Instance, lease: LeaseId) -> Result<(), KvError> {
        let put = Put::new([self.folder.clone(), instance.name].concat(), instance.address);
        self.space.txn(Txn::of(put.with_lease(lease))).await.map(drop)
    }

    /// Returns the current instances, sorted by name.
    pub async fn instances(&self) -> Result<Vec<Instance>, KvError> {
        Ok(self.instances_of(self.space.range(self.all()).await?.value.kvs))
    }

    /// Waits until the instances differ from `known`, and returns the new list.
    pub async fn changed(&self, known: &[Instance]) -> Result<Vec<Instance>, KvError> {
        loop {
            let found = persist(|| self.space.range(self.all())).await?;
            let instances = self.instances_of(found.value.kvs);
            if instances != known {
                return Ok(instances);
            }
            wait_for_change(&self.space, self.all().keys, found.header.revision).await?;
        }
    }

    fn all(&self) -> Range {
        Range::new(KeyRange::prefix(self.folder.clone()))
    }

    fn instances_of(&self, kvs: Vec<KeyValue>) -> Vec<Instance> {
        let instance =
            |kv: KeyValue| Instance { name: kv.key.slice(self.folder.len()..), address: kv.value };
        kvs.into_iter().map(instance).collect()
    }
}
