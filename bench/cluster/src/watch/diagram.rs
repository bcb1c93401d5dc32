//! Steps as a sequence diagram: figure 1 of the paper, with time running downwards.

use std::collections::BTreeSet;

use bftfs_ops::trace::Party;
use maud::{Html, html};

use super::steps::Step;

/// Maximum number of steps that are drawn.
const STEPS_MAX: usize = 500;
/// In pixels: the left edge of the lines, the distance between them, and the width of the labels.
const LEFT: usize = 110;
const APART: usize = 84;
const LABELS: usize = 400;
/// In pixels: the height of the titles, and of a step.
const TOP: usize = 40;
const ROW: usize = 50;

/// The first steps of a recording.
#[derive(Debug)]
pub(super) struct Diagram {
    parties: BTreeSet<Party>,
    steps: Vec<Step>,
    left_out: u64,
}

impl Diagram {
    pub(super) fn new(replicas: u32) -> Self {
        let parties = (0..replicas).map(Party::Replica).collect();
        Self { parties, steps: Vec::new(), left_out: 0 }
    }

    pub(super) fn add(&mut self, step: Step) {
        if self.steps.len() == STEPS_MAX {
            self.left_out += 1;
            return;
        }
        self.parties.extend(step.arrows.iter().flat_map(|&(from, to)| [from, to]));
        self.steps.push(step);
    }

    /// The picture as SVG.
    pub(super) fn draw(&self) -> String {
        let (width, end) = (self.labels() + LABELS, TOP + self.steps.len() * ROW);
        let height = end + TOP * 3 / 4;
        let colours: BTreeSet<_> = self.steps.iter().map(|step| colour(step.kind)).collect();
        let picture = html! {
            svg xmlns="http://www.w3.org/2000/svg" width=(width) height=(height)
                viewBox={ "0 0 " (width) " " (height) } font-family="sans-serif" font-size="13" {
                @for colour in colours {
                    marker id={ "tip-" (colour) } viewBox="0 0 10 8" refX="10" refY="4"
                        markerWidth="7" markerHeight="6" orient="auto" {
                        path d="M0 0L10 4L0 8z" fill={ "#" (colour) } {}
                    }
                }
                rect width="100%" height="100%" fill="white" {}
                @for row in (0..self.steps.len()).step_by(2) {
                    rect y=(TOP + row * ROW) width="100%" height=(ROW) fill="#f4f4f4" {}
                }
                text x="56" y=(TOP - 14) text-anchor="end" fill="#555" { "ms" }
                @for party in &self.parties {
                    @let x = self.x(*party);
                    text x=(x) y=(TOP - 14) text-anchor="middle" font-weight="bold" {
                        @match party {
                            Party::Client(id) => { "client " (id) }
                            Party::Replica(id) => { "replica " (id) }
                        }
                    }
                    line x1=(x) y1=(TOP - 6) x2=(x) y2=(end) stroke="#777" stroke-width="1.5" {}
                }
                @for (row, step) in self.steps.iter().enumerate() {
                    "\n"
                    g transform={ "translate(0 " (TOP + row * ROW) ")" } { (self.step(step)) }
                }
                text x="12" y=(end + 20) font-size="12" fill="#555" {
                    "A row joins equal messages, and has the time of the first. Rows can overlap "
                    "in time."
                    @if self.left_out > 0 { " " (self.left_out) " later rows are left out." }
                }
            }
        };
        picture.into_string() + "\n"
    }

    fn step(&self, step: &Step) -> Html {
        let (name, x) = (colour(step.kind), self.labels());
        let colour = format!("#{name}");
        html! {
            text x="56" y="21" text-anchor="end" fill="#555" { (step.millis()) }
            @for &(from, to) in &step.arrows {
                @if from == to {
                    circle cx=(self.x(from)) cy=(ROW / 2) r="6" fill=(colour) {}
                } @else {
                    line x1=(self.x(from)) y1="4" x2=(self.x(to)) y2=(ROW - 4) stroke=(colour)
                        stroke-width="1.2" marker-end={ "url(#tip-" (name) ")" } {}
                }
            }
            text x=(x) y="21" font-weight="bold" fill=(colour) { (step.kind) }
            text x=(x) y="38" { (step.text) }
        }
    }

    fn x(&self, party: Party) -> usize {
        LEFT + self.parties.range(..party).count() * APART
    }

    /// The left edge of the labels.
    fn labels(&self) -> usize {
        LEFT + self.parties.len() * APART - APART / 2
    }
}

fn colour(kind: &str) -> &'static str {
    match kind {
        "pre-prepare" => "b36b00",
        "prepare" => "0072b2",
        "commit" | "decided" => "00805e",
        "checkpoint" | "stable" | "view-change" | "new-view" => "8e44ad",
        "suspect" | "silent" | "gap" | "EQUIVOCATION" => "c62828",
        _ => "222222",
    }
}
