//! Draws a run of the protocol in a web page, as a space-time diagram with a line for each replica
//! and an arrow for each message. This crate has the diagram's data types and the script that draws
//! it.
//!
//! The console fills the diagram from the replicas' reports, and `quorate-sim --html` from a
//! simulated run.

use serde::Serialize;

/// One classic script rather than modules, so that a simulation's file can contain it.
pub const DIAGRAM: &str = concat!(
    "'use strict';\n",
    include_str!("page/elements.js"),
    include_str!("page/timeline.js"),
    include_str!("page/explain.js"),
    include_str!("page/draw.js"),
    include_str!("page/controls.js"),
);

pub const STYLE: &str = include_str!("page/style.css");
const TEMPLATE: &str = include_str!("page/standalone.html");

/// One self-contained HTML file that draws this trace.
pub fn page(trace: &Trace) -> String {
    // Without a `<`, no text can close the script element or open a comment in it.
    let json = serde_json::to_string(trace).expect("a trace has no maps").replace('<', "\\u003c");
    let mut page = String::new();
    // Only the template is searched, so inserted text is never taken for a placeholder.
    for part in TEMPLATE.split_inclusive("*/") {
        let filled = [("/*STYLE*/", STYLE), ("/*DIAGRAM*/", DIAGRAM), ("/*TRACE*/", &json)]
            .into_iter()
            .find_map(|(placeholder, text)| Some([part.strip_suffix(placeholder)?, text]));
        page.extend(filled.unwrap_or([part, ""]));
    }
    page
}

/// All times are microseconds on one clock.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Trace {
    pub now_us: u64,
    pub lanes: Vec<Lifeline>,
    pub arrows: Vec<Arrow>,
    pub marks: Vec<Annotation>,
    /// Only a simulation has a title.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub title: Option<String>,
    pub violation: Option<Violation>,
    /// Whether arrows or marks were left out to bound the size.
    pub is_cut: bool,
}

#[derive(Clone, Debug, Serialize)]
pub struct Lifeline {
    /// `r0` for a replica, `c1` for a client, `clients` for all clients together.
    pub id: String,
    pub name: String,
    pub kind: LaneKind,
    pub note: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum LaneKind {
    Client,
    Replica,
}

/// A message between two lanes. At least one of its times is known.
#[derive(Clone, Debug, Serialize)]
pub struct Arrow {
    /// Unique, and the same in every trace that has this arrow.
    pub id: String,
    pub kind: ArrowKind,
    pub from: String,
    pub to: String,
    pub sent_us: Option<u64>,
    /// `None` if the message was lost, is in flight, or its arrival was not reported.
    pub received_us: Option<u64>,
    pub epoch: u64,
    pub view: Option<u64>,
    pub seq: Option<u64>,
    /// The first 8 hex digits.
    pub digest: Option<String>,
    pub detail: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum ArrowKind {
    Request,
    PrePrepare,
    Prepare,
    Commit,
    Reply,
    Checkpoint,
    Complaint,
    ViewChange,
    NewView,
    Fetch,
}

/// An event on one lane, or on all.
#[derive(Clone, Debug, Serialize)]
pub struct Annotation {
    pub id: String,
    pub kind: MarkKind,
    /// `None` for all lanes.
    pub lane: Option<String>,
    pub at_us: u64,
    pub epoch: u64,
    pub view: Option<u64>,
    pub seq: Option<u64>,
    pub text: String,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum MarkKind {
    Prepared,
    Decided,
    Executed,
    Stable,
    Complains,
    EnteredView,
    Epoch,
    Evidence,
    Transfer,
    Fault,
    Heal,
    Violation,
}

/// The invariant that a simulated run violated.
#[derive(Clone, Debug, Serialize)]
pub struct Violation {
    pub at_us: u64,
    pub invariant: String,
    pub text: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hostile_text_stays_inside_the_json() {
        let hostile = "</script><!--<script>/*DIAGRAM*/";
        let filled = page(&Trace { title: Some(hostile.into()), ..Trace::default() });
        let plain = page(&Trace::default());
        assert_eq!(filled.matches('<').count(), plain.matches('<').count());
        assert!(filled.contains(r"\u003c/script>\u003c!--\u003cscript>/*DIAGRAM*/"));
        assert!(plain.contains(STYLE) && plain.contains(DIAGRAM) && !plain.contains("/*TRACE*/"));
    }
}
