//! Draws a configuration: each box (server process) with its agents, and an arrow from each agent to every
//! agent that it has a route to.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use ovid_agent::Port;
use ovid_server::config::{AgentId, Configuration, Entry};

/// One target of a route.
struct Arrow<'a> {
    from: &'a AgentId,
    to: &'a AgentId,
    label: String,
}

fn arrows(configuration: &Configuration) -> Vec<Arrow<'_>> {
    let mut arrows = Vec::new();
    // Omit the routes of fronts (the proxies for a service). Each front routes to all members of its service,
    // which would clutter the picture.
    let is_front = |entry: &Entry| entry.part().is_some_and(|part| part.shard.is_none());
    for (from, entry) in configuration.agents.iter().filter(|(_, entry)| !is_front(entry)) {
        for (name, targets) in &entry.routes {
            for (to, port) in &targets.0 {
                let label = match *port {
                    // Between two members of a replicated log, draw one arrow for both directions. Omit the
                    // port, since the route name is enough.
                    Port::LOG if to < from => continue,
                    Port::LOG if entry.is_standby(from) || entry.is_standby(to) => continue,
                    Port::LOG => format!("<-{name}->"),
                    port => format!("{name}:{port}"),
                };
                arrows.push(Arrow { from, to, label });
            }
        }
    }
    arrows
}

/// The grid as a Graphviz graph.
pub(super) fn dot(configuration: &Configuration) -> String {
    // Rust's string escaping is also valid in Graphviz, apart from some characters that ids and addresses
    // never contain.
    let mut text = String::from("digraph grid {\n  rankdir=LR;\n  node [shape=box, style=rounded];\n");
    for (number, (on, agents)) in configuration.agents_by_box().into_iter().enumerate() {
        let _ = writeln!(text, "  subgraph cluster_{number} {{\n    label=\"{on}\";");
        for (id, entry) in agents {
            let _ = writeln!(text, "    \"{id}\" [label=\"{id}\\n{}\"];", entry.kind.escape_default());
        }
        text.push_str("  }\n");
    }
    for arrow in arrows(configuration) {
        let _ = writeln!(text, "  \"{}\" -> \"{}\" [label=\"{}\"];", arrow.from, arrow.to, arrow.label);
    }
    text.push_str("}\n");
    text
}

/// Draws the grid as SVG. The boxes are arranged in a circle so that no arrow between two boxes crosses a
/// third.
pub(super) fn svg(configuration: &Configuration) -> String {
    let layout = Layout::of(configuration);
    let (width, height) = layout.size;
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width:.0} {height:.0}\" width=\"{width:.0}\" \
         height=\"{height:.0}\" font-family=\"sans-serif\" font-size=\"13\">\n{STYLE}<rect class=\"paper\" \
         width=\"{width:.0}\" height=\"{height:.0}\"/>\n"
    );
    for (_, frame) in &layout.boxes {
        let _ = writeln!(text, "{}", frame.rect("box"));
    }
    for frame in layout.agents.values() {
        let _ = writeln!(text, "{}", frame.rect("agent"));
    }
    let arrows = arrows(configuration);
    for arrow in &arrows {
        let path = layout.curve(arrow).path();
        let _ = writeln!(text, "<path class=\"route\" marker-end=\"url(#head)\" d=\"{path}\"/>");
    }
    // Text is drawn last, so that nothing covers it.
    for (title, frame) in &layout.boxes {
        let (x, y) = (frame.x + PAD, frame.y + 22.0);
        let _ = writeln!(text, "<text class=\"title\" x=\"{x:.0}\" y=\"{y:.0}\">{title}</text>");
    }
    for (id, frame) in &layout.agents {
        let (x, y) = (frame.x + 10.0, frame.y + 23.0);
        let kind = escaped(&configuration.agents[*id].kind);
        let _ = writeln!(
            text,
            "<text x=\"{x:.0}\" y=\"{y:.0}\">{id} <tspan class=\"kind\">{kind}</tspan></text>"
        );
    }
    let mut occupied = Occupied::default();
    for arrow in &arrows {
        let (x, y) = occupied.place_label(layout.curve(arrow).label(), &arrow.label);
        let label = escaped(&arrow.label);
        let _ = writeln!(text, "<text class=\"name\" x=\"{x:.0}\" y=\"{y:.0}\">{label}</text>");
    }
    text.push_str("</svg>\n");
    text
}

const STYLE: &str = "<style>\
.paper{fill:#fff}.box{fill:#eef3f8;stroke:#7a8ea3}.title{font-weight:bold;fill:#334}\
.agent{fill:#fff;stroke:#345}.kind{fill:#789}.route{fill:none;stroke:#2a6fb0;stroke-width:1.3}\
text{paint-order:stroke;stroke:#fff;stroke-width:4px}.name{font-size:11px;fill:#1d4f7d;text-anchor:middle}\
</style>\n<defs><marker id=\"head\" viewBox=\"0 0 8 8\" refX=\"8\" refY=\"4\" markerWidth=\"8\" markerHeight=\"8\" \
orient=\"auto\"><path d=\"M0,0 L8,4 L0,8 z\" fill=\"#2a6fb0\"/></marker></defs>\n";

// Lengths in pixels.
const AGENT_HEIGHT: f64 = 36.0;
const AGENT_STEP: f64 = 64.0;
const PAD: f64 = 16.0;
const TITLE: f64 = 36.0;
/// The gap between boxes, which leaves room for arrows.
const GAP: f64 = 110.0;
/// The margin to the left and right of the boxes. It leaves room for arrows between agents of the same box.
const MARGIN: f64 = 90.0;
/// The width of a character in an agent or box title.
const LETTER: f64 = 8.0;
/// The width of a character in the label of an arrow.
const NAME_LETTER: f64 = 6.0;
const NAME_HEIGHT: f64 = 14.0;
/// How far an arrow bends away from the arrow in the other direction.
const BEND: f64 = 24.0;

#[derive(Clone, Copy)]
struct Frame {
    x: f64,
    y: f64,
    width: f64,
    height: f64,
}

impl Frame {
    fn rect(&self, class: &str) -> String {
        let Self { x, y, width, height } = self;
        let round = if class == "box" { 10 } else { 6 };
        format!(
            "<rect class=\"{class}\" x=\"{x:.0}\" y=\"{y:.0}\" width=\"{width:.0}\" height=\"{height:.0}\" \
             rx=\"{round}\"/>"
        )
    }

    fn middle(&self) -> (f64, f64) {
        (self.x + self.width / 2.0, self.y + self.height / 2.0)
    }

    /// The point where the line from the centre to `point` leaves the rectangle.
    fn border_towards(&self, point: (f64, f64)) -> (f64, f64) {
        let (x, y) = self.middle();
        let (dx, dy) = (point.0 - x, point.1 - y);
        let part = |half: f64, way: f64| if way.abs() > half { half / way.abs() } else { 1.0 };
        let part = part(self.width / 2.0, dx).min(part(self.height / 2.0, dy));
        (x + dx * part, y + dy * part)
    }

    #[cfg(test)]
    fn overlaps(&self, other: &Self) -> bool {
        let apart = |at: f64, length: f64, other_at: f64, other_length: f64| {
            at + length <= other_at || other_at + other_length <= at
        };
        !apart(self.x, self.width, other.x, other.width) && !apart(self.y, self.height, other.y, other.height)
    }
}

/// The positions of all boxes and agents.
struct Layout<'a> {
    size: (f64, f64),
    boxes: Vec<(String, Frame)>,
    agents: BTreeMap<&'a AgentId, Frame>,
    /// The index of each agent's box.
    box_of: BTreeMap<&'a AgentId, usize>,
}

impl<'a> Layout<'a> {
    fn of(configuration: &'a Configuration) -> Self {
        let boxes = configuration.agents_by_box();
        let letters =
            configuration.agents.iter().map(|(id, entry)| length(id.as_str()) + length(&entry.kind));
        let agent_width = letters.fold(120.0, |widest: f64, letters| widest.max(letters * LETTER + 30.0));
        let agent_width =
            boxes.keys().fold(agent_width, |widest, on| widest.max(length(&on.to_string()) * LETTER));
        let width = agent_width + 2.0 * PAD;
        let steps = |agents: usize| (0..agents).map(|_| AGENT_STEP).sum::<f64>();
        let height = |agents: usize| TITLE + (steps(agents) - AGENT_STEP + AGENT_HEIGHT + PAD).max(0.0);
        let tallest = boxes.values().fold(0.0, |tallest: f64, agents| tallest.max(height(agents.len())));
        let middles = circle(boxes.len(), width.hypot(tallest) + GAP);
        let (left, top) =
            middles.iter().fold((0.0, 0.0), |(x, y): (f64, f64), middle| (x.min(middle.0), y.min(middle.1)));
        let (agents, box_of) = (BTreeMap::new(), BTreeMap::new());
        let mut layout = Self { size: (0.0, 0.0), boxes: Vec::new(), agents, box_of };
        for ((on, agents), (x, y)) in boxes.into_iter().zip(middles) {
            let frame = Frame { x: x - left + MARGIN, y: y - top + PAD, width, height: height(agents.len()) };
            for ((id, _), number) in agents.into_iter().zip(0_u32..) {
                let y = frame.y + TITLE + f64::from(number) * AGENT_STEP;
                layout
                    .agents
                    .insert(id, Frame { x: frame.x + PAD, y, width: agent_width, height: AGENT_HEIGHT });
                layout.box_of.insert(id, layout.boxes.len());
            }
            layout.size = (
                layout.size.0.max(frame.x + width + MARGIN),
                layout.size.1.max(frame.y + frame.height + PAD),
            );
            layout.boxes.push((on.to_string(), frame));
        }
        layout
    }

    /// The curve of an arrow. An arrow within a box loops out to the right of the agents. An arrow between
    /// boxes is slightly bent.
    fn curve(&self, arrow: &Arrow<'_>) -> Curve {
        let (from, to) = (self.agents[arrow.from], self.agents[arrow.to]);
        if self.box_of[arrow.from] == self.box_of[arrow.to] {
            let right = from.x + from.width;
            // Offset outgoing and incoming arrows so that they do not overlap.
            let (begin, end) = ((right, from.middle().1 - 6.0), (right, to.middle().1 + 6.0));
            let out = right + 45.0 + (begin.1 - end.1).abs() / 6.0;
            return Curve { begin, out: (out, begin.1), back: (out, end.1), end };
        }
        let (one, other) = (from.middle(), to.middle());
        let (dx, dy) = (other.0 - one.0, other.1 - one.1);
        let way = dx.hypot(dy).max(1.0);
        let (aside_x, aside_y) = (-dy / way * BEND, dx / way * BEND);
        let out = (one.0 + dx / 3.0 + aside_x, one.1 + dy / 3.0 + aside_y);
        let back = (one.0 + dx * 2.0 / 3.0 + aside_x, one.1 + dy * 2.0 / 3.0 + aside_y);
        Curve { begin: from.border_towards(out), out, back, end: to.border_towards(back) }
    }
}

/// Places `count` points on a circle so that the distance between neighbours is `apart`. If there are only
/// two points, they are placed side by side.
fn circle(count: usize, apart: f64) -> Vec<(f64, f64)> {
    let parts: f64 = (0..count).map(|_| 1.0).sum();
    let turn = std::f64::consts::TAU / parts;
    let radius = if count < 2 { 0.0 } else { apart / 2.0 / (turn / 2.0).sin() };
    let begin = if count == 2 { std::f64::consts::PI } else { -std::f64::consts::FRAC_PI_2 };
    (0_u32..)
        .take(count)
        .map(|number| {
            let (sin, cos) = (begin + f64::from(number) * turn).sin_cos();
            (radius * cos, radius * sin)
        })
        .collect()
}

/// The space occupied by labels: for each column of the picture, the occupied intervals from top to bottom.
/// Adjacent intervals are merged, so that a new label can skip many others in one step.
#[derive(Default)]
struct Occupied {
    columns: BTreeMap<i64, Vec<(f64, f64)>>,
}

/// The width of a column in [`Occupied`].
const COLUMN: f64 = 8.0;

impl Occupied {
    /// Reserves and returns a position for a label: `wanted`, or the first free position below it.
    fn place_label(&mut self, wanted: (f64, f64), name: &str) -> (f64, f64) {
        let half = length(name) * NAME_LETTER / 2.0;
        let columns = column(wanted.0 - half)..=column(wanted.0 + half);
        let mut top = wanted.1 - NAME_HEIGHT / 2.0;
        while let Some(end) = columns.clone().find_map(|column| self.end_of_overlap(column, top)) {
            top = end;
        }
        for column in columns {
            self.take(column, top);
        }
        (wanted.0, top + NAME_HEIGHT - 3.0)
    }

    /// The end of the interval that overlaps a label at `top` in this column.
    fn end_of_overlap(&self, column: i64, top: f64) -> Option<f64> {
        let occupied = self.columns.get(&column)?;
        let (begin, end) = occupied.get(occupied.partition_point(|(_, end)| *end <= top))?;
        (*begin < top + NAME_HEIGHT).then_some(*end)
    }

    fn take(&mut self, column: i64, top: f64) {
        let occupied = self.columns.entry(column).or_default();
        let first = occupied.partition_point(|(_, end)| *end < top);
        let last = occupied.partition_point(|(begin, _)| *begin <= top + NAME_HEIGHT);
        let begin = occupied[first..last].first().map_or(top, |(begin, _)| begin.min(top));
        let end = occupied[first..last].last().map_or(top, |(_, end)| *end).max(top + NAME_HEIGHT);
        occupied.splice(first..last, [(begin, end)]);
    }
}

#[expect(clippy::cast_possible_truncation, reason = "no drawing is so wide")]
fn column(x: f64) -> i64 {
    (x / COLUMN).floor() as i64
}

/// A cubic Bézier curve with the control points `out` and `back`.
struct Curve {
    begin: (f64, f64),
    out: (f64, f64),
    back: (f64, f64),
    end: (f64, f64),
}

impl Curve {
    fn path(&self) -> String {
        let Self { begin, out, back, end } = self;
        format!(
            "M{:.0},{:.0} C{:.0},{:.0} {:.0},{:.0} {:.0},{:.0}",
            begin.0, begin.1, out.0, out.1, back.0, back.1, end.0, end.1
        )
    }

    /// The position of the label: a third of the way along the curve, so that it does not cover the label of
    /// the opposite arrow.
    fn label(&self) -> (f64, f64) {
        // The Bézier weights at t = 1/3 are 8, 12, 6 and 1, divided by 27.
        let at =
            |begin: f64, out: f64, back: f64, end: f64| (8.0 * begin + 12.0 * out + 6.0 * back + end) / 27.0;
        let x = at(self.begin.0, self.out.0, self.back.0, self.end.0);
        (x, at(self.begin.1, self.out.1, self.back.1, self.end.1))
    }
}

fn length(text: &str) -> f64 {
    text.chars().map(|_| 1.0).sum()
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ovid_agent::cpu_limit::within;
    use ovid_server::config::{Format, read};

    use super::*;

    fn grid() -> Configuration {
        let text = r#"{
            "a": {"type": "dummy", "box": "127.0.0.1:1", "routes": {"all": {"b": 1, "c": 2}}},
            "b": {"type": "dummy", "box": "127.0.0.1:1"},
            "c": {"type": "dummy", "box": "127.0.0.1:2", "routes": {"back": {"a": 0}}}
        }"#;
        read(text, Format::Json, &crate::stand_ins::registry()).expect("right")
    }

    #[test]
    fn a_graph_has_boxes_agents_and_routes() {
        let dot = dot(&grid());
        assert!(
            dot.contains(
                "subgraph cluster_1 {\n    label=\"127.0.0.1:2\";\n    \"c\" [label=\"c\\ndummy\"];"
            ),
            "{dot}"
        );
        assert!(
            dot.contains("  \"a\" -> \"b\" [label=\"all:1\"];\n  \"a\" -> \"c\" [label=\"all:2\"];"),
            "{dot}"
        );
    }

    #[test]
    fn a_picture_has_boxes_agents_and_routes_within_its_borders() {
        let grid = grid();
        let svg = svg(&grid);
        assert_eq!(svg.matches("class=\"box\"").count(), 2);
        assert_eq!(svg.matches("class=\"agent\"").count(), 3);
        assert_eq!(svg.matches("class=\"route\"").count(), 3);
        let layout = Layout::of(&grid);
        for agent in layout.agents.values() {
            assert!(agent.x > 0.0 && agent.y > 0.0);
            assert!(agent.x + agent.width < layout.size.0 && agent.y + agent.height < layout.size.1);
        }
        assert!(!layout.boxes[0].1.overlaps(&layout.boxes[1].1));
    }

    #[test]
    fn two_members_of_a_log_are_connected_by_a_single_arrow() {
        let text = r#"{
            "a": {"type": "ledger", "box": "127.0.0.1:1", "attrs": {"log": {"members": ["a", "b"]}}},
            "b": {"type": "ledger", "box": "127.0.0.1:2", "attrs": {"log": {"members": ["a", "b"]}}}
        }"#;
        let grid = read(text, Format::Json, &crate::stand_ins::registry()).expect("right");
        let dot = dot(&grid);
        assert_eq!(dot.matches(" -> ").count(), 1);
        assert!(dot.contains("\"a\" -> \"b\" [label=\"<-log->\"];"), "{dot}");
        assert!(svg(&grid).contains("&lt;-log-&gt;"));
    }

    #[test]
    fn labels_do_not_overlap() {
        let mut occupied = Occupied::default();
        let places: Vec<f64> = (0..3).map(|_| occupied.place_label((50.0, 50.0), "name:1").1).collect();
        assert!(places.windows(2).all(|pair| pair[1] - pair[0] >= NAME_HEIGHT), "{places:?}");
        // The space beside the first three labels is still free. A label that does not fit between two others
        // moves below both.
        let near = [(150.0, 50.0), (50.0, 50.0), (150.0, 70.0), (150.0, 60.0)];
        let lower = near.map(|place| format!("{:.0}", occupied.place_label(place, "name:1").1 - places[0]));
        assert_eq!(lower, ["0", "42", "20", "34"]);
    }

    #[test]
    fn the_time_for_a_picture_grows_linearly_with_its_arrows() {
        let members: Vec<String> = (0..150).map(|number| format!("a{number}")).collect();
        let entries = members.iter().zip(4000..).map(|(id, port)| {
            let attrs = serde_json::json!({"log": {"members": members}});
            let entry =
                serde_json::json!({"type": "ledger", "box": format!("127.0.0.1:{port}"), "attrs": attrs});
            (id.clone(), entry)
        });
        let text = serde_json::Value::Object(entries.collect()).to_string();
        let grid = read(&text, Format::Json, &crate::stand_ins::registry()).expect("right");
        let svg = within(Duration::from_secs(5), || svg(&grid));
        assert_eq!(svg.matches("class=\"route\"").count(), 150 * 149 / 2);
    }

    #[test]
    fn an_empty_configuration_can_be_drawn() {
        assert!(svg(&Configuration::default()).ends_with("</svg>\n"));
        assert!(dot(&Configuration::default()).ends_with("}\n"));
    }
}
