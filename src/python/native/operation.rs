//! Ordered operations, from the plain values that `_operations.py` passes.

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use quorate_client::KeyRange;
use quorate_kv::{
    Action, Block, Compare, ConsentOperation, Delete, Edit, HistoryQuery, KvOperation, LeaseId,
    Put, Range, Relation, Target,
};

pub(crate) fn invalid(problem: impl ToString) -> PyErr {
    PyValueError::new_err(problem.to_string())
}

pub(crate) fn keys(key: &[u8], is_prefix: bool) -> KeyRange {
    if is_prefix { KeyRange::prefix(key) } else { KeyRange::single(key) }
}

#[derive(FromPyObject)]
struct PlainAction {
    kind: String,
    key: Vec<u8>,
    is_prefix: bool,
    value: Vec<u8>,
    lease: u64,
}

impl PlainAction {
    fn convert(self) -> PyResult<Action> {
        let PlainAction { kind, key, is_prefix, value, lease } = self;
        Ok(match kind.as_str() {
            "get" => Action::Range(Range::of(KeyRange::single(key))),
            "delete" => {
                Action::Delete(Delete { keys: keys(&key, is_prefix), returns_previous: false })
            }
            "put" => Action::Put(Put {
                key: key.into(),
                value: Some(value.into()),
                lease: Some(LeaseId(lease)),
                returns_previous: false,
            }),
            _ => return Err(invalid(format!("{kind} is no action"))),
        })
    }
}

#[derive(FromPyObject)]
struct Condition {
    key: Vec<u8>,
    field: String,
    relation: String,
    operand: Operand,
}

#[derive(FromPyObject)]
enum Operand {
    Number(u64),
    Bytes(Vec<u8>),
}

impl Condition {
    fn convert(self) -> PyResult<Compare> {
        let target = match (self.field.as_str(), self.operand) {
            ("value", Operand::Bytes(value)) => Target::Value(value.into()),
            ("version", Operand::Number(version)) => Target::Version(version),
            ("created", Operand::Number(revision)) => Target::Created(revision),
            ("modified", Operand::Number(revision)) => Target::Modified(revision),
            _ => {
                return Err(invalid(
                    "compare a value with str or bytes, and any other field with an int",
                ));
            }
        };
        let relation = match self.relation.as_str() {
            "==" => Relation::Equal,
            "!=" => Relation::NotEqual,
            "<" => Relation::Less,
            ">" => Relation::Greater,
            other => return Err(invalid(format!("{other} is no relation"))),
        };
        Ok(Compare { keys: KeyRange::single(self.key), target, relation })
    }
}

#[derive(FromPyObject)]
struct PlainEdit {
    key: Vec<u8>,
    value: Option<Vec<u8>>,
    replaces: Option<u64>,
}

#[pyclass(frozen)]
pub(crate) struct Operation(pub(crate) KvOperation);

#[pymethods]
impl Operation {
    #[staticmethod]
    fn single(action: PlainAction) -> PyResult<Operation> {
        Ok(Operation(KvOperation::Do(action.convert()?)))
    }

    #[staticmethod]
    fn txn(
        when: Vec<Condition>,
        then: Vec<PlainAction>,
        otherwise: Vec<PlainAction>,
    ) -> PyResult<Operation> {
        let block = Block {
            compares: when.into_iter().map(Condition::convert).collect::<PyResult<_>>()?,
            then: then.into_iter().map(PlainAction::convert).collect::<PyResult<_>>()?,
            otherwise: otherwise.into_iter().map(PlainAction::convert).collect::<PyResult<_>>()?,
        };
        Ok(Operation(KvOperation::Txn(vec![block].into())))
    }

    #[staticmethod]
    fn history(key: &[u8], until: u64, limit: u32) -> Operation {
        Operation(KvOperation::History(HistoryQuery { key: key.into(), until, limit }))
    }

    #[staticmethod]
    fn request_change(edits: Vec<PlainEdit>) -> Operation {
        let convert = |PlainEdit { key, value, replaces }| Edit {
            key: key.into(),
            value: value.map(Into::into),
            replaces,
        };
        Operation(KvOperation::Consent(ConsentOperation::Propose(
            edits.into_iter().map(convert).collect(),
        )))
    }

    #[staticmethod]
    fn approve(number: u64) -> Operation {
        Operation(KvOperation::Consent(ConsentOperation::Approve(number)))
    }

    #[staticmethod]
    fn withdraw(number: u64) -> Operation {
        Operation(KvOperation::Consent(ConsentOperation::Withdraw(number)))
    }

    #[staticmethod]
    fn show(number: u64) -> Operation {
        Operation(KvOperation::Consent(ConsentOperation::Show(number)))
    }
}
