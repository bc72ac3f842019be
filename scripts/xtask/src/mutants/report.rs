//! The result of a measurement, as text.

use super::copy::Numbered;
use super::generate::Mutant;
use super::trials::Judge;
use std::collections::BTreeMap;
use std::fmt;

pub enum Verdict {
    /// This trial fails with the mutant.
    Caught { judge: Judge, trial: String },
    /// No trial gets into a situation in which the mutant makes a difference.
    NeverReached,
    /// Trials get there and pass. For each judge: how many trials ran, of how many that reach it.
    NotJudged(Vec<(Judge, usize, usize)>),
}

impl fmt::Display for Verdict {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Verdict::Caught { trial, .. } => write!(formatter, "caught by {trial}"),
            Verdict::NeverReached => write!(formatter, "never reached"),
            Verdict::NotJudged(passed) => {
                let counts =
                    passed.iter().map(|(judge, ran, of)| format!("{judge:?} {ran} of {of}"));
                write!(formatter, "passes {}", counts.collect::<Vec<_>>().join(", ").to_lowercase())
            }
        }
    }
}

pub struct Report<'a> {
    pub mutants: &'a Numbered,
    pub verdicts: BTreeMap<usize, Verdict>,
}

/// The directory of the mutant's crate. All crates are two levels below `src`.
pub fn crate_of(mutant: &Mutant) -> String {
    mutant.file.split('/').take(3).collect::<Vec<_>>().join("/")
}

const COLUMNS: [&str; 5] = ["mutants", "by simulator", "by tests", "never reached", "not judged"];

impl Report<'_> {
    fn write_survivors(
        &self,
        formatter: &mut fmt::Formatter,
        heading: &str,
        belongs: impl Fn(&Verdict) -> bool,
    ) -> fmt::Result {
        let mut survivors = self.verdicts.iter().filter(|(_, verdict)| belongs(verdict)).peekable();
        if survivors.peek().is_some() {
            writeln!(formatter, "{heading}\n")?;
        }
        for (number, verdict) in survivors {
            let mutant = &self.mutants[number];
            writeln!(formatter, "{}\n    {}", mutant.name(), mutant.code)?;
            writeln!(formatter, "    MUTANT={number}: {verdict}\n")?;
        }
        Ok(())
    }

    fn write_table(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        let mut rows: BTreeMap<String, [usize; COLUMNS.len()]> = BTreeMap::new();
        for (number, verdict) in &self.verdicts {
            let column = match verdict {
                Verdict::Caught { judge: Judge::Simulator, .. } => 1,
                Verdict::Caught { .. } => 2,
                Verdict::NeverReached => 3,
                Verdict::NotJudged(_) => 4,
            };
            for row in [crate_of(&self.mutants[number]), "total".into()] {
                let counts = rows.entry(row).or_default();
                counts[0] += 1;
                counts[column] += 1;
            }
        }
        writeln!(
            formatter,
            "{:24}{}",
            "crate",
            COLUMNS.map(|name| format!("{name:>15}")).concat()
        )?;
        for (name, counts) in rows {
            writeln!(formatter, "{name:24}{}", counts.map(|count| format!("{count:15}")).concat())?;
        }
        Ok(())
    }
}

impl fmt::Display for Report<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        self.write_survivors(
            formatter,
            "== Never reached: no run or test has the input that shows the mutant",
            |verdict| matches!(verdict, Verdict::NeverReached),
        )?;
        self.write_survivors(
            formatter,
            "== Reached, but not judged: no rule objects, or the mutant is harmless",
            |verdict| matches!(verdict, Verdict::NotJudged(_)),
        )?;
        self.write_table(formatter)
    }
}
