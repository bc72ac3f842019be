//! Results as dictionaries, with the fields of the classes in `_results.py`.

use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyList};
use quorate_client::internal::{Field, Record, Requested, Writers};
use quorate_client::{ChangeRequest, Item};
use quorate_core::types::ClientId;
use quorate_kv::KvOutcome;

/// A result, which becomes a Python object once we hold the interpreter's lock.
#[derive(Clone)]
pub(crate) struct Outcome(Field);

impl<'py> IntoPyObject<'py> for Outcome {
    type Target = PyAny;
    type Output = Bound<'py, PyAny>;
    type Error = PyErr;

    fn into_pyobject(self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        match self.0 {
            Field::Null | Field::Bytes(None) => py.None().into_bound_py_any(py),
            Field::Flag(flag) => flag.into_bound_py_any(py),
            Field::Number(number) => number.into_bound_py_any(py),
            Field::Lease(lease) => lease.0.into_bound_py_any(py),
            Field::Time(time) => time.0.into_bound_py_any(py),
            Field::Text(text) => text.into_bound_py_any(py),
            Field::Bytes(Some(bytes)) => Ok(PyBytes::new(py, &bytes).into_any()),
            Field::List(values) => Ok(PyList::new(py, values.into_iter().map(Outcome))?.into_any()),
            Field::Record(Record(fields)) => {
                let dictionary = PyDict::new(py);
                for (name, value) in fields {
                    dictionary.set_item(name, Outcome(value))?;
                }
                Ok(dictionary.into_any())
            }
        }
    }
}

impl Outcome {
    pub(crate) fn of(result: impl Into<Record>) -> Outcome {
        Outcome(Field::Record(result.into()))
    }

    pub(crate) fn of_item(item: Option<Item>) -> Outcome {
        Outcome(item.into())
    }

    /// `writers` must know the clients that [`writers_in`] finds.
    pub(crate) fn new(outcome: KvOutcome, writers: &Writers) -> Outcome {
        match outcome {
            KvOutcome::Range { items, .. } => {
                Outcome::of_item(items.into_iter().next().map(|item| Item::new(item, writers)))
            }
            KvOutcome::Deleted { count, .. } => Outcome(count.into()),
            // Our transactions have one block.
            KvOutcome::Txn(blocks) => {
                let succeeded = blocks.iter().all(|block| block.has_matched);
                let outcomes = blocks.into_iter().flat_map(|block| block.outcomes);
                let results =
                    Vec::from_iter(outcomes.map(|outcome| Outcome::new(outcome, writers).0));
                Outcome::of(Record::default().with("succeeded", succeeded).with("results", results))
            }
            KvOutcome::Request(request, edits) => {
                Outcome::of(ChangeRequest::new(Requested { request: *request, edits: edits.0 }))
            }
            KvOutcome::History(page) => Outcome::of(
                Record::default()
                    .with("present", page.present)
                    .with(
                        "lines",
                        Vec::from_iter(page.lines.iter().map(|line| Outcome::of(line).0)),
                    )
                    .with("next", page.next)
                    .with("is_cluster_restored", page.is_cluster_restored),
            ),
            // A put finds nothing.
            _ => Outcome(Field::Null),
        }
    }
}

/// The clients that wrote the items of an outcome.
pub(crate) fn writers_in(outcome: &KvOutcome) -> Vec<ClientId> {
    match outcome {
        KvOutcome::Range { items, .. } => items.iter().map(|item| item.writer).collect(),
        KvOutcome::Txn(blocks) => {
            blocks.iter().flat_map(|block| &block.outcomes).flat_map(writers_in).collect()
        }
        _ => Vec::new(),
    }
}
