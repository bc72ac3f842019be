//! A service's keys and values.

use crate::{KeyRange, MAX_KEY_BYTES, ServiceError, Touched, codec};
use quorate_state::{self as raw, Right, Rights};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::cell::OnceCell;
use std::time::Duration;

/// Read-only access to a service's data: an ordered map from byte strings to serde values.
///
/// If a stored value does not have the requested type, it appears to be missing, and the request
/// fails with [`ServiceError::UnreadableValue`], whatever the service returns.
pub struct Snapshot<'a> {
    source: SnapshotSource<'a>,
    check: &'a AccessCheck,
}

quorate_core::debug_as_name!(Snapshot '_);

/// The keys that the service declared for a request, and the first access that failed.
struct AccessCheck {
    declared: Rights,
    failure: OnceCell<ServiceError>,
}

impl AccessCheck {
    fn new(declared: Vec<Touched>) -> AccessCheck {
        let right =
            |Touched { keys, is_written }| Right { keys, read: !is_written, write: is_written };
        let declared =
            Rights { keys: declared.into_iter().map(right).collect(), ..Rights::default() };
        AccessCheck { declared, failure: OnceCell::new() }
    }

    /// Whether an access was declared. Access rights cover only the declared keys.
    fn allows(&self, access: Touched) -> bool {
        let is_declared = self.declared.allow(&access);
        if !is_declared {
            self.fail(ServiceError::UndeclaredKey);
        }
        is_declared
    }

    fn fail(&self, error: ServiceError) {
        self.failure.get_or_init(|| error);
    }
}

enum SnapshotSource<'a> {
    Query(&'a raw::RawSnapshot<'a>),
    Operation(raw::RawSnapshot<'a>),
}

impl<'a> Snapshot<'a> {
    /// Runs a query.
    pub(crate) fn read<T>(
        raw: &raw::RawSnapshot<'_>,
        declared: Vec<Touched>,
        query: impl FnOnce(&Snapshot<'_>) -> T,
    ) -> Result<T, ServiceError> {
        let check = AccessCheck::new(declared);
        let response = query(&Snapshot { source: SnapshotSource::Query(raw), check: &check });
        check.failure.into_inner().map_or(Ok(response), Err)
    }

    /// The value of a key.
    pub fn get<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Option<T> {
        let is_allowed = self.check.allows(Touched::read(KeyRange::single(key.as_ref())));
        self.decode(self.raw().get(key.as_ref()).filter(|_| is_allowed)?)
    }

    /// The keys and values in a range, in the order of the keys.
    pub fn range<'s, T: DeserializeOwned>(
        &'s self,
        keys: &KeyRange,
    ) -> impl Iterator<Item = (&'a [u8], T)> + use<'s, 'a, T> {
        let is_allowed = self.check.allows(Touched::read(keys.clone()));
        self.raw()
            .range(keys)
            .take_while(move |_| is_allowed)
            .map_while(|(key, value)| Some((key, self.decode(value)?)))
    }

    fn raw(&self) -> &raw::RawSnapshot<'a> {
        match &self.source {
            SnapshotSource::Query(raw) => raw,
            SnapshotSource::Operation(raw) => raw,
        }
    }

    fn decode<T: DeserializeOwned>(&self, stored: raw::StoredValue<'_>) -> Option<T> {
        self.raw().count(raw::work::ITEM);
        let value = codec::decode(&stored.read());
        if value.is_none() {
            self.check.fail(ServiceError::UnreadableValue);
        }
        value
    }
}

/// Read and write access to a service's data, for one operation.
///
/// Changes are visible immediately. If the operation fails, all of them are rolled back.
pub struct Data<'a> {
    raw: raw::RawData<'a>,
    check: AccessCheck,
}

quorate_core::debug_as_name!(Data '_);

impl<'a> Data<'a> {
    pub(crate) fn new(raw: &'a mut raw::RawData<'_>, declared: Vec<Touched>) -> Data<'a> {
        Data { raw: raw.reborrow(), check: AccessCheck::new(declared) }
    }

    /// The value of a key, as in [`Snapshot::get`].
    pub fn get<T: DeserializeOwned>(&self, key: impl AsRef<[u8]>) -> Option<T> {
        self.snapshot().get(key)
    }

    /// Read-only access, to read ranges or to share code with queries.
    pub fn snapshot(&self) -> Snapshot<'_> {
        Snapshot { source: SnapshotSource::Operation(self.raw.snapshot()), check: &self.check }
    }

    /// Sets the value of a key.
    ///
    /// If the key exceeds [`MAX_KEY_BYTES`], the operation fails with [`ServiceError::KeyTooLong`],
    /// whatever the service returns.
    pub fn put<T: Serialize + DeserializeOwned>(&mut self, key: impl AsRef<[u8]>, value: &T) {
        if let Err(error) = self.try_put(key.as_ref(), value) {
            self.check.fail(error);
        }
    }

    fn try_put<T: Serialize + DeserializeOwned>(
        &mut self,
        key: &[u8],
        value: &T,
    ) -> Result<(), ServiceError> {
        if key.len() > MAX_KEY_BYTES {
            return Err(ServiceError::KeyTooLong);
        }
        if !self.check.allows(Touched::written(KeyRange::single(key))) {
            return Err(ServiceError::UndeclaredKey);
        }
        self.raw.put(key, codec::encode_readable(value)?);
        Ok(())
    }

    /// Deletes a key, if it exists.
    pub fn remove(&mut self, key: impl AsRef<[u8]>) {
        if self.check.allows(Touched::written(KeyRange::single(key.as_ref()))) {
            self.raw.remove(key.as_ref());
        }
    }

    /// Starts or restarts the timer with this number.
    ///
    /// [`Service::timer_expired`](crate::Service::timer_expired) is never called before the
    /// duration has passed, but may be called seconds later. The client that first started the
    /// timer pays for that call.
    pub fn start_timer(&mut self, timer: u64, duration: Duration) {
        self.raw.start_timer(timer, duration.into());
    }

    /// Stops a timer, if it runs.
    pub fn stop_timer(&mut self, timer: u64) {
        self.raw.stop_timer(timer);
    }

    /// Keeps the changes if the service wants that and no access has failed. Otherwise, rolls them
    /// back.
    pub(crate) fn finish(self, should_commit: bool) -> Result<(), ServiceError> {
        let Data { mut raw, check: AccessCheck { failure, .. } } = self;
        if !should_commit || failure.get().is_some() {
            raw.roll_back();
        }
        failure.into_inner().map_or(Ok(()), Err)
    }
}
