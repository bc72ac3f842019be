//! All scenarios, and the expected result of each.

mod epochs;
mod keys;

use crate::check::{Expected, Outcome, check};
use stateright::Model;
use std::fmt::Debug;
use std::hash::Hash;

pub struct Scenario {
    pub name: &'static str,
    pub check: Box<dyn Fn() -> Outcome + Sync>,
}

impl Scenario {
    fn new<M>(
        name: &'static str,
        model: M,
        expected: Expected,
        describe: fn(&M::Action) -> String,
    ) -> Scenario
    where
        M: Model + Clone + Send + Sync + 'static,
        M::State: Hash + Debug + Clone + PartialEq + Send + Sync + 'static,
        M::Action: Copy + PartialEq,
    {
        Scenario { name, check: Box::new(move || check(model.clone(), expected, describe)) }
    }
}

pub fn all() -> Vec<Scenario> {
    [keys::all(), epochs::all()].into_iter().flatten().collect()
}
