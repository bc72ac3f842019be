//! The field names and types that a set of JSON values has.

use quorate_core::types::Timestamp;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// JavaScript and jq round larger integers.
const MAX_EXACT_INTEGER: u64 = 1 << 53;

const LINE_WIDTH: usize = 110;

#[derive(Default)]
pub struct Shape {
    values: usize,
    objects: usize,
    is_nullable: bool,
    scalars: BTreeSet<&'static str>,
    elements: Option<Box<Shape>>,
    fields: BTreeMap<String, Shape>,
}

impl Shape {
    pub fn add(&mut self, value: &Value) {
        self.values += 1;
        self.add_type(value);
    }

    pub fn add_type(&mut self, value: &Value) {
        match value {
            Value::Null => self.is_nullable = true,
            Value::Bool(_) => self.scalars.extend(["bool"]),
            Value::Number(number) => {
                assert!(number.as_u64() <= Some(MAX_EXACT_INTEGER), "print {number} as a string");
                self.scalars.extend(["number"]);
            }
            Value::String(text) if text.parse::<Timestamp>().is_ok() => {
                self.scalars.extend(["time"])
            }
            Value::String(_) => self.scalars.extend(["string"]),
            Value::Array(values) => {
                let elements = self.elements.get_or_insert_default();
                for value in values {
                    elements.add(value);
                }
            }
            Value::Object(fields) => {
                self.objects += 1;
                for (name, value) in fields {
                    self.fields.entry(name.clone()).or_default().add(value);
                }
            }
        }
    }

    /// The outermost fields with this name.
    pub fn find(&mut self, name: &str) -> Vec<&mut Shape> {
        let fields = self
            .fields
            .iter_mut()
            .flat_map(|(field, shape)| if field == name { vec![shape] } else { shape.find(name) });
        fields.chain(self.elements.iter_mut().flat_map(|shape| shape.find(name))).collect()
    }

    pub fn hide_fields(&mut self) {
        if std::mem::take(&mut self.objects) > 0 {
            self.scalars.insert("object");
        }
    }

    pub fn render(&self) -> String {
        let mut types = Vec::from_iter(self.scalars.iter().map(ToString::to_string));
        types.extend(self.elements.iter().map(|elements| format!("[{}]", elements.render())));
        types.extend((self.objects > 0).then(|| self.render_object()));
        types.extend(self.is_nullable.then(|| "null".to_owned()));
        types.join("|")
    }

    /// Plain fields share lines. Each nested object follows on lines of its own.
    fn render_object(&self) -> String {
        let fields = self.fields.iter().map(|(name, shape)| {
            let mark = if shape.values < self.objects { "?" } else { "" };
            format!("{name}{mark}: {}", shape.render())
        });
        let (nested, plain): (Vec<_>, Vec<_>) = fields.partition(|field| field.contains('{'));
        let mut lines: Vec<String> = Vec::new();
        for field in plain {
            match lines.last_mut() {
                Some(line) if line.len() + field.len() < LINE_WIDTH => {
                    *line += &format!(", {field}")
                }
                _ => lines.push(field),
            }
        }
        let text = [lines, nested].concat().join(",\n");
        if text.contains('\n') {
            format!("{{\n  {}\n}}", text.replace('\n', "\n  "))
        } else {
            format!("{{{text}}}")
        }
    }
}
