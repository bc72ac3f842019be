//! The ratios to etcd as a bar chart in SVG. It has its own background, so it is legible on any
//! page.

use super::results::Results;
use super::rows::{Row, Section, System};
use super::tables::number;

pub const SECTIONS: [Section; 2] = [Section::Loopback, Section::Delayed];

const WIDTH: f64 = 880.0;
const MARGIN: f64 = 20.0;
const ROW_HEIGHT: f64 = 22.0;
const BARS_LEFT: f64 = 320.0;
const BARS_WIDTH: f64 = 310.0;
/// The right edges of the columns with the throughput of Quorate and etcd.
const COLUMNS: [f64; 2] = [WIDTH - MARGIN - 70.0, WIDTH - MARGIN];
/// Longer bars are cut off, so that one outlier does not shrink all others.
const MAX_RATIO: f64 = 4.0;

const STYLE: &str = "<style>
text { font: 13px system-ui, 'Segoe UI', Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 16px } .title, .bold { font-weight: 600 } .note { fill: #59636e }
.end { text-anchor: end } .middle { text-anchor: middle }
.card { fill: #ffffff; stroke: #d1d9e0 } .gap { fill: #ffffff } .parity { stroke: #1f2328 }
.ahead { fill: #2f81f7 } .behind { fill: #d4882a }
@media (prefers-color-scheme: dark) {
  text { fill: #f0f6fc } .note { fill: #9198a1 } .parity { stroke: #f0f6fc }
  .card { fill: #0d1117; stroke: #3d444d } .gap { fill: #0d1117 }
}
</style>";

struct Chart<'a> {
    results: &'a Results,
    /// The ratio of a bar of full width.
    full_scale: f64,
    /// The baseline of the current line of text.
    y: f64,
    elements: Vec<String>,
}

pub fn draw(results: &Results) -> String {
    let rows = SECTIONS.map(Section::rows).concat();
    let ratios = rows.iter().filter_map(|&row| results.ratio(row, System::Etcd, "throughput"));
    let full_scale = ratios.fold(1.5, f64::max).min(MAX_RATIO);
    let mut chart = Chart { results, full_scale, y: 32.0, elements: Vec::new() };
    let title = "Throughput relative to etcd, with etcd's own client";
    chart.text(MARGIN, "title", title);
    chart.y += 20.0;
    chart.text(
        MARGIN,
        "note",
        "Quorate's gateway with four replicas against three nodes of etcd. Longer is better.",
    );
    chart.text(COLUMNS[1], "note end", "operations per second");
    for section in SECTIONS {
        chart.section(section);
    }
    chart.y += 32.0;
    chart.text(MARGIN, "note", results.environment());
    let height = chart.y + MARGIN;
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{WIDTH}' height='{height}' \
         viewBox='0 0 {WIDTH} {height}' role='img'>\n<title>{title}</title>\n{STYLE}\n\
         <rect class='card' x='0.5' y='0.5' width='{}' height='{}' rx='6'/>\n{}\n</svg>\n",
        WIDTH - 1.0,
        height - 1.0,
        chart.elements.join("\n"),
    )
}

impl Chart<'_> {
    fn section(&mut self, section: Section) {
        self.y += 34.0;
        let x = self.position(1.0);
        let top = self.y + 6.0;
        self.text(MARGIN, "bold", section.title());
        self.text(x, "note middle", "etcd = 1.0");
        self.text(COLUMNS[0], "bold end", "Quorate");
        self.text(COLUMNS[1], "bold end", "etcd");
        for row in section.rows() {
            self.row(row);
        }
        let bottom = self.y + 7.0;
        self.elements.push(format!("<path class='parity' d='M{x:.1} {top}V{bottom}'/>"));
    }

    fn row(&mut self, row: Row) {
        let Some(ratio) = self.results.ratio(row, System::Etcd, "throughput") else { return };
        self.y += ROW_HEIGHT;
        self.text(MARGIN, "", &row.label());
        let end = self.position(ratio);
        self.bar(if ratio >= 0.995 { "ahead" } else { "behind" }, BARS_LEFT, end - BARS_LEFT);
        if ratio > self.full_scale {
            self.bar("gap", end - 14.0, 4.0);
        }
        let errors: f64 =
            row.systems().iter().filter_map(|&system| self.results.errors(row.case, system)).sum();
        let remark = if errors > 0.0 { format!(", {errors} errors") } else { String::new() };
        // The label must not cross the line at 1.0.
        let parity = self.position(1.0);
        let label_left = if (parity - 44.0..parity).contains(&end) { parity } else { end };
        self.text(label_left + 6.0, "bold", &format!("{ratio:.2}{remark}"));
        for (x, system) in COLUMNS.into_iter().zip(row.systems()) {
            let throughput = self.results.median(row.case, system, "throughput");
            self.text(x, "end", &throughput.map(number).unwrap_or_default());
        }
    }

    fn position(&self, ratio: f64) -> f64 {
        BARS_LEFT + BARS_WIDTH * (ratio / self.full_scale).min(1.0)
    }

    fn bar(&mut self, class: &str, x: f64, width: f64) {
        let y = self.y - 12.0;
        let size = format!("width='{width:.1}' height='15'");
        self.elements.push(format!("<rect class='{class}' x='{x:.1}' y='{y}' {size}/>"));
    }

    fn text(&mut self, x: f64, class: &str, text: &str) {
        let y = self.y;
        let text = text.replace('&', "&amp;").replace('<', "&lt;");
        self.elements.push(format!("<text class='{class}' x='{x:.1}' y='{y}'>{text}</text>"));
    }
}
