//! All values are JSON, so that an application in any language can read them.

use quorate_guest::{get, put};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub fn load<T: DeserializeOwned>(key: &str) -> Option<T> {
    get(key).map(|value| serde_json::from_slice(&value).expect("only this program writes it"))
}

pub fn store(key: &str, record: &impl Serialize) {
    put(key, serde_json::to_vec(record).expect("each record can be written as JSON"));
}
