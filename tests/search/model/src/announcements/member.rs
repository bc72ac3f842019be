//! A member: its disk, its listed keys, and the announcements that it signed.

use crate::voting_keys::{Key, NextKey, Secrets};

#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Debug)]
pub struct Member {
    pub byzantine: bool,
    /// The epoch that it entered last. `None` after a lost disk.
    pub entered: Option<u8>,
    pub secrets: Secrets,
    /// Its key in the configuration of each epoch.
    pub listed: Vec<Key>,
    /// The key announced for the next epoch.
    pub announced: Option<Key>,
    /// The newest epoch executed an announcement of its lost disk.
    pub reported_loss: bool,
    /// Announcements that it ever signed, in order. The adversary can replay them.
    pub signed: Vec<NextKey>,
    /// Epochs in which the member was faulty before it left them, as bits.
    pub faulty_in: u8,
}

impl Member {
    pub fn new() -> Member {
        let mut member = Member {
            byzantine: false,
            entered: None,
            secrets: Secrets::FIRST,
            listed: vec![Key(0)],
            announced: None,
            reported_loss: false,
            signed: Vec::new(),
            faulty_in: 0,
        };
        member.enter(0);
        member
    }

    pub fn newest_epoch(&self) -> u8 {
        self.listed.len() as u8 - 1
    }

    pub fn current_key(&self) -> Key {
        self.listed[self.listed.len() - 1]
    }

    /// The key that the next epoch lists if nothing more is executed.
    pub fn next_key(&self) -> Key {
        self.announced.unwrap_or(self.current_key())
    }

    pub fn has_next_key(&self) -> bool {
        self.secrets.has(self.next_key())
    }

    pub fn has_key_of(&self, epoch: u8) -> bool {
        self.secrets.has(self.listed[epoch as usize])
    }

    /// Whether the member takes part in `epoch`.
    pub fn votes_in(&self, epoch: u8) -> bool {
        self.has_key_of(epoch) && (self.byzantine || self.entered == Some(epoch))
    }

    /// EP-4: a member has left an epoch when it has erased the key that this epoch lists.
    pub fn has_left(&self, epoch: u8) -> bool {
        self.entered > Some(epoch) && !self.has_key_of(epoch)
    }

    /// Whether the member lost its disk, and `epoch` lists no key that it drew since.
    pub fn lacks_key(&self, epoch: u8) -> bool {
        !self.byzantine && self.entered.is_none() && !self.has_key_of(epoch)
    }

    pub fn is_out_of_order(&self, epoch: u8) -> bool {
        self.byzantine || self.lacks_key(epoch)
    }

    /// Signs a `NextKey` for `epoch`.
    pub fn sign(&mut self, epoch: u8, replaces: Key, disk_was_lost: bool) {
        let item = NextKey { epoch, replaces, key: self.secrets.next, disk_was_lost };
        if let Err(place) = self.signed.binary_search(&item) {
            self.signed.insert(place, item);
        }
    }

    pub fn enter(&mut self, epoch: u8) {
        let listed = self.listed[epoch as usize];
        self.entered = Some(epoch);
        self.secrets.begin_epoch(listed);
        self.sign(epoch, listed, false);
    }

    /// EP-5: a member without its disk announces its new key until the next epoch lists the key.
    pub fn must_report_loss(&self) -> bool {
        self.lacks_key(self.newest_epoch()) && !self.has_next_key()
    }

    pub fn count_fault(&mut self) {
        let epochs = (0..=self.newest_epoch()).filter(|&epoch| !self.has_left(epoch));
        self.faulty_in |= epochs.fold(0, |bits, epoch| bits | 1 << epoch);
    }

    /// EP-4: the next epoch lists the announced key, or else the current one.
    pub fn begin_epoch(&mut self) {
        self.listed.push(self.next_key());
        self.announced = None;
        self.reported_loss = false;
        let newest = self.newest_epoch();
        self.faulty_in |= (self.is_out_of_order(newest) as u8) << newest;
    }

    /// Announcements that a byzantine member may sign now.
    pub fn byzantine_items(&self) -> [NextKey; 2] {
        let epoch = self.newest_epoch();
        let replaces = self.next_key();
        let key = self.secrets.next;
        [false, true].map(|disk_was_lost| NextKey { epoch, replaces, key, disk_was_lost })
    }
}
