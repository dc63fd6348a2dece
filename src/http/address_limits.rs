//! Limits that strangers can reach. One address gets only a part of each, so that it cannot lock others out.

use std::{collections::HashMap, net::IpAddr, sync::Arc};

use parking_lot::Mutex;

use crate::runtime::tls::network_of;

/// The part of a limit that one address may take, as a divisor.
const ADDRESS_DIVISOR: usize = 4;

/// A limit on things in progress.
pub(crate) struct AddressLimit {
    most: usize,
    taken: Arc<Mutex<Taken>>,
}

#[derive(Default)]
struct Taken {
    all: usize,
    by_address: HashMap<IpAddr, usize>,
}

impl AddressLimit {
    pub(crate) fn new(most: usize) -> Self {
        Self { most, taken: Arc::default() }
    }

    /// Takes a place for a client, if there is one.
    pub(crate) fn take(&self, from: IpAddr) -> Option<Share> {
        let (address, mut taken) = (network_of(from), self.taken.lock());
        let own = taken.by_address.get(&address).copied().unwrap_or(0);
        if taken.all >= self.most || own >= self.most.div_ceil(ADDRESS_DIVISOR) {
            return None;
        }
        taken.all += 1;
        taken.by_address.insert(address, own + 1);
        Some(Share { address, taken: Arc::clone(&self.taken) })
    }
}

/// A place within a limit, released when dropped.
pub struct Share {
    address: IpAddr,
    taken: Arc<Mutex<Taken>>,
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut taken = self.taken.lock();
        taken.all -= 1;
        if let Some(own @ 2..) = taken.by_address.remove(&self.address) {
            taken.by_address.insert(self.address, own - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl AddressLimit {
        pub(crate) fn taken(&self) -> usize {
            self.taken.lock().all
        }

        pub(crate) fn take_all(&self, from: IpAddr) -> Vec<Share> {
            std::iter::from_fn(|| self.take(from)).collect()
        }
    }

    #[test]
    fn one_address_leaves_places_to_others() {
        let limit = AddressLimit::new(7);
        let held = [1_u8, 2, 3, 4, 5].map(|host| limit.take_all(IpAddr::from([10, 0, 0, host])));
        assert_eq!(held.each_ref().map(Vec::len), [2, 2, 2, 1, 0]);
        drop(held);
        assert!(limit.taken() == 0 && limit.taken.lock().by_address.is_empty());
    }
}
