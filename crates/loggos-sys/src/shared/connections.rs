//! The connections of one thread, by their ids.
//!
//! An id is never used twice, so an event or a request for a connection that is gone finds nothing,
//! even if another connection has taken its place in the table.

use loggos_io::ConnId;

/// The number of low bits of a [`ConnId`] that hold its table index. The other bits hold a serial
/// number, which starts at 1.
pub(crate) const INDEX_BITS: u32 = 16;

/// A bounded table of connections.
pub(crate) struct ConnectionTable<C> {
    places: Vec<Option<(ConnId, C)>>,
    free: Vec<u16>,
    max: usize,
    next_serial: u64,
}

impl<C> ConnectionTable<C> {
    pub(crate) fn new(max: usize) -> ConnectionTable<C> {
        assert!(max <= 1 << INDEX_BITS, "too many connections");
        ConnectionTable { places: Vec::new(), free: Vec::new(), max, next_serial: 1 }
    }

    /// Raises the limit to `max`, as far as the ids allow. It is never lowered.
    pub(crate) fn allow(&mut self, max: usize) {
        self.max = max.clamp(self.max, 1 << INDEX_BITS);
    }

    pub(crate) fn len(&self) -> usize {
        self.places.len() - self.free.len()
    }

    #[cfg(test)]
    pub(crate) fn ids(&self) -> Vec<ConnId> {
        self.places.iter().flatten().map(|(id, _)| *id).collect()
    }

    /// Adds a connection, or drops it if the table is full.
    pub(crate) fn insert(&mut self, connection: C) -> Option<ConnId> {
        if self.len() >= self.max {
            return None;
        }
        let index = self.free.pop().unwrap_or_else(|| {
            self.places.push(None);
            (self.places.len() - 1) as u16
        });
        let id = self.next_id(index);
        self.places[usize::from(index)] = Some((id, connection));
        Some(id)
    }

    /// A new id under which no connection is open, for reporting a failure to connect.
    pub(crate) fn unused_id(&mut self) -> ConnId {
        self.next_id(u16::MAX)
    }

    pub(crate) fn get(&mut self, id: ConnId) -> Option<&mut C> {
        let (found, connection) = self.places.get_mut(usize::from(index_of(id)))?.as_mut()?;
        (*found == id).then_some(connection)
    }

    /// Like [`ConnectionTable::get`], for callers that hold several connections at once.
    pub(crate) fn peek(&self, id: ConnId) -> Option<&C> {
        let (found, connection) = self.places.get(usize::from(index_of(id)))?.as_ref()?;
        (*found == id).then_some(connection)
    }

    pub(crate) fn remove(&mut self, id: ConnId) -> Option<C> {
        let place = self.places.get_mut(usize::from(index_of(id)))?;
        let (_, connection) = place.take_if(|(found, _)| *found == id)?;
        self.free.push(index_of(id));
        Some(connection)
    }

    fn next_id(&mut self, index: u16) -> ConnId {
        let serial = self.next_serial;
        self.next_serial += 1;
        assert!(serial < 1 << (64 - INDEX_BITS), "connection numbers do not run out");
        ConnId(serial << INDEX_BITS | u64::from(index))
    }
}

fn index_of(id: ConnId) -> u16 {
    (id.0 & ((1 << INDEX_BITS) - 1)) as u16
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_id_does_not_find_the_next_connection_in_its_place() {
        let mut table = ConnectionTable::new(1);
        let old = table.insert("old").unwrap();
        assert_eq!(table.insert("one too many"), None);
        assert_eq!(table.remove(old), Some("old"));
        let new = table.insert("new").unwrap();
        for id in [old, table.unused_id()] {
            assert_eq!(table.get(id), None);
            assert_eq!(table.remove(id), None);
        }
        assert_eq!((table.len(), table.get(new)), (1, Some(&mut "new")));
    }
}
