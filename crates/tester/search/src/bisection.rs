//! Finds the value of one parameter at which a failure ends.

/// What a change does to a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answer {
    SameFailure,
    Passes,
    /// The run has another symptom or no verdict. That is no pass.
    FailsOtherwise,
}

/// Two values of the parameter, of which only the first gives the failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Edge {
    pub fails: u64,
    /// It may be greater or smaller.
    pub beyond: u64,
    /// The answer for `beyond`, if that has been tried.
    pub answer: Option<Answer>,
}

impl Edge {
    pub fn new(fails: u64, beyond: u64) -> Self {
        Self { fails, beyond, answer: None }
    }

    /// Whether no value lies between the two.
    pub fn is_sharp(self) -> bool {
        self.fails.abs_diff(self.beyond) <= 1
    }

    pub(crate) fn surrounds(self, value: u64) -> bool {
        self.fails.min(self.beyond) < value && value < self.fails.max(self.beyond)
    }
}

/// Narrows an edge until it is sharp, or until `answer` returns `None` because its budget has ended. The
/// `guess` is tried first. Failure need not be monotonic, so this finds one of possibly several edges.
pub fn bisect<E>(
    edge: Edge,
    mut guess: Option<u64>,
    answer: impl FnMut(u64) -> Result<Option<Answer>, E>,
) -> Result<Edge, E> {
    let next = |edge: Edge| {
        let middle = (!edge.is_sharp()).then(|| edge.fails.midpoint(edge.beyond));
        guess.take().filter(|&it| edge.surrounds(it)).or(middle)
    };
    bisect_by(edge, next, answer)
}

/// Like [`bisect`], but `next` chooses each value inside the edge, and says when that is sharp enough.
pub(crate) fn bisect_by<E>(
    mut edge: Edge,
    mut next: impl FnMut(Edge) -> Option<u64>,
    mut answer: impl FnMut(u64) -> Result<Option<Answer>, E>,
) -> Result<Edge, E> {
    while let Some(value) = next(edge) {
        assert!(edge.surrounds(value), "each run narrows the edge");
        match answer(value)? {
            Some(Answer::SameFailure) => edge.fails = value,
            Some(other) => (edge.beyond, edge.answer) = (value, Some(other)),
            None => break,
        }
    }
    Ok(edge)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The edge of a failure from 40 to 70, and the number of runs.
    fn search(beyond: u64, guess: Option<u64>, runs_max: u32) -> (u64, u64, u32) {
        let mut runs = 0;
        let edge = bisect::<()>(Edge::new(50, beyond), guess, |value| {
            if runs == runs_max {
                return Ok(None);
            }
            runs += 1;
            Ok(Some(if (40..=70).contains(&value) { Answer::SameFailure } else { Answer::Passes }))
        });
        edge.map(|it| (it.fails, it.beyond, runs)).unwrap()
    }

    #[test]
    fn an_edge_is_found_in_either_direction() {
        assert_eq!(search(0, None, 9), (40, 39, 6));
        assert_eq!(search(100, None, 9), (70, 71, 6));
    }

    #[test]
    fn a_right_guess_ends_the_search_and_one_outside_the_edge_is_ignored() {
        assert_eq!(search(71, Some(70), 9), (70, 71, 1));
        assert_eq!(search(100, Some(45), 9), search(100, None, 9));
    }

    #[test]
    fn a_spent_budget_leaves_a_true_but_wider_edge() {
        assert_eq!(search(100, None, 2), (62, 75, 2));
    }
}
