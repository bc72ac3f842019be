//! The raw results of a run, and their file.

use super::rows::{Case, Row, Section, System};
use crate::Result;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

pub struct Results {
    /// The versions, the machine and the durations, as sentences.
    pub setup: String,
    pub extra_delay_us: u32,
    /// The load's report of each round, for each case and system.
    samples: BTreeMap<String, Vec<Value>>,
}

impl Results {
    pub fn new(setup: String, extra_delay_us: u32) -> Self {
        Self { setup, extra_delay_us, samples: BTreeMap::new() }
    }

    /// Later files replace the measurements that they repeat. The setup is that of the first file.
    pub fn load(files: &[PathBuf]) -> Result<Self> {
        let mut all = files.iter().map(|file| {
            Self::read(file).map_err(|error| {
                format!("cannot read {}: {error}; pass a file that a run wrote", file.display())
            })
        });
        let mut merged = all.next().ok_or("--from needs a file")??;
        for later in all {
            let later = later?;
            if later.extra_delay_us != merged.extra_delay_us {
                return Err("the files differ in their --delay; pass them one at a time".into());
            }
            merged.samples.extend(later.samples);
        }
        Ok(merged)
    }

    fn read(file: &Path) -> Result<Self> {
        let mut fields: BTreeMap<String, Value> = serde_json::from_str(&fs::read_to_string(file)?)?;
        let mut take = |name| fields.remove(name).ok_or(format!("the field {name} is missing"));
        Ok(Self {
            setup: serde_json::from_value(take("setup")?)?,
            extra_delay_us: serde_json::from_value(take("extra_delay_us")?)?,
            samples: serde_json::from_value(take("samples")?)?,
        })
    }

    pub fn save(&self, file: &Path) -> Result {
        let Self { setup, extra_delay_us, samples } = self;
        let all = json!({ "setup": setup, "extra_delay_us": extra_delay_us, "samples": samples });
        // An interrupted run must leave a complete file.
        let temporary = file.with_extension("new");
        fs::write(&temporary, format!("{all:#}\n"))?;
        Ok(fs::rename(temporary, file)?)
    }

    pub fn add(&mut self, case: Case, system: System, sample: Value) {
        self.push(key(case, system), sample);
    }

    pub fn push(&mut self, key: String, sample: Value) {
        self.samples.entry(key).or_default().push(sample);
    }

    pub fn contains(&self, key: &str) -> bool {
        self.samples.contains_key(key)
    }

    /// The versions and the machine.
    pub fn environment(&self) -> &str {
        self.setup.lines().next().unwrap_or_default()
    }

    /// The number of rounds of the measurement that has the fewest.
    pub fn rounds(&self) -> usize {
        self.samples.values().map(Vec::len).min().unwrap_or_default()
    }

    /// The results of these measurements alone. None if one of them is missing.
    pub fn only(&self, keys: Vec<String>) -> Option<Self> {
        let samples =
            keys.into_iter().map(|key| Some((key.clone(), self.samples.get(&key)?.clone())));
        Some(Self { setup: self.setup.clone(), samples: samples.collect::<Option<_>>()?, ..*self })
    }

    /// Those rows of a section that have results for Quorate, with or without its baseline.
    pub fn with_figures(&self, section: Section, rows: &[Row]) -> Vec<Row> {
        let has_figures = |row: &Row| self.contains(&key(row.case, row.system));
        rows.iter().copied().filter(|row| row.section == section && has_figures(row)).collect()
    }

    pub fn values(&self, case: Case, system: System, field: &str) -> Vec<f64> {
        self.field(&key(case, system), field)
    }

    /// A field of the report, for each round.
    pub fn field(&self, key: &str, field: &str) -> Vec<f64> {
        self.samples
            .get(key)
            .into_iter()
            .flatten()
            .filter_map(|sample| sample[field].as_f64())
            .collect()
    }

    /// A text that all rounds have in common.
    pub fn text(&self, case: Case, system: System, field: &str) -> Option<&str> {
        self.samples.get(&key(case, system))?.first()?[field].as_str()
    }

    pub fn median(&self, case: Case, system: System, field: &str) -> Option<f64> {
        median(self.values(case, system, field))
    }

    /// Quorate's median divided by that of a baseline.
    pub fn ratio(&self, row: Row, baseline: System, field: &str) -> Option<f64> {
        Some(self.median(row.case, row.system, field)? / self.median(row.case, baseline, field)?)
    }

    /// The sum over all rounds: a median would hide errors.
    pub fn errors(&self, case: Case, system: System) -> Option<f64> {
        self.values(case, system, "errors").into_iter().reduce(|sum, count| sum + count)
    }
}

pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let upper = values.get(values.len() / 2)?;
    Some((values[(values.len() - 1) / 2] + upper) / 2.0)
}

pub fn key(case: Case, system: System) -> String {
    format!("{}/{}", case.name(), system.name())
}
