//! Removes the requests or faults that a failure does not need.

use std::ops::ControlFlow;

/// Shrinks a failing list by delta debugging (Zeller and Hildebrandt, 2002). It first tries to remove all
/// items, then each half, each quarter and so on, down to single items.
///
/// `first_failing` receives up to `width` candidate lists, which it may test in parallel. It returns the
/// index of the first candidate that still fails, or `ControlFlow::Break` to end the search. The result does
/// not depend on `width`.
pub fn shrink_list<T: Clone>(
    mut items: Vec<T>,
    width: usize,
    mut first_failing: impl FnMut(&[Vec<T>]) -> ControlFlow<(), Option<usize>>,
) -> Vec<T> {
    let mut size = items.len();
    while size > 0 {
        let mut start = 0;
        while start < items.len() {
            let without = |from: usize| [&items[..from], &items[items.len().min(from + size)..]].concat();
            let mut lists: Vec<_> =
                (start..items.len()).step_by(size).take(width.max(1)).map(without).collect();
            match first_failing(&lists) {
                ControlFlow::Break(()) => return items,
                ControlFlow::Continue(None) => start += size * lists.len(),
                ControlFlow::Continue(Some(index)) => {
                    start += size * index;
                    items = lists.swap_remove(index);
                }
            }
        }
        size = if size == 1 { 0 } else { size.min(items.len()).div_ceil(2) };
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_shrinks_to_the_items_that_cause_the_failure() {
        for width in [1, 2, 7] {
            let fails = |list: &Vec<u32>| [3, 58, 59].iter().all(|item| list.contains(item));
            let first_failing = |lists: &[Vec<u32>]| ControlFlow::Continue(lists.iter().position(fails));
            assert_eq!(shrink_list((0..100).collect(), width, first_failing), [3, 58, 59]);
        }
        assert_eq!(shrink_list(vec![1, 2], 1, |_| ControlFlow::Break(())), [1, 2]);
    }
}
