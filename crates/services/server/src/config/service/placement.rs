//! Assigns the members (replicas) of each shard to boxes.
//!
//! Members hold data, so growing a service must move as few of them as possible. A shard's boxes depend only
//! on the shard number, `replicas` and the number of boxes. A box appended to the list takes over at most one
//! member of each shard, and ends up with about as many members as every other box.

/// Returns, for each shard, the positions of its boxes in the list, with the preferred leader first. Leaders
/// are spread about evenly over the boxes. `usable` says which boxes may hold data; at least `replicas` must
/// be usable.
pub(super) fn placement(shards: u32, replicas: usize, usable: &[bool]) -> Vec<Vec<usize>> {
    let boxes = usable.len();
    let mut all: Vec<Vec<usize>> =
        (0..shards as usize).map(|shard| positions(shard, replicas, boxes)).collect();
    drain(&mut all, usable);
    let mut leads = vec![0_u32; boxes];
    let shard = |mut positions: Vec<usize>| {
        // Changing a shard's leader moves no data, so the choice of leaders need not be stable when the
        // service grows.
        let leader = (0..positions.len()).min_by_key(|member| leads[positions[*member]]).unwrap_or_default();
        positions.swap(0, leader);
        leads[positions[0]] += 1;
        positions
    };
    all.into_iter().map(shard).collect()
}

/// Moves the members on unusable boxes to the least loaded boxes. All other members stay.
fn drain(shards: &mut [Vec<usize>], usable: &[bool]) {
    let mut load = vec![0_u32; usable.len()];
    shards.iter().flatten().for_each(|position| load[*position] += 1);
    for positions in shards {
        while let Some(member) = positions.iter().position(|position| !usable[*position]) {
            let free =
                (0..usable.len()).filter(|position| usable[*position] && !positions.contains(position));
            let Some(position) = free.min_by_key(|position| load[*position]) else { break };
            positions[member] = position;
            load[position] += 1;
        }
    }
}

/// The boxes of one shard. Starts with the first `replicas` boxes, then adds the others one at a time.
fn positions(shard: usize, replicas: usize, boxes: usize) -> Vec<usize> {
    if replicas == 1 {
        // A shard with a single member may have a local log, which cannot move. So each shard has a fixed
        // box.
        return vec![shard % boxes];
    }
    let mut positions: Vec<usize> = (0..replicas).collect();
    for count in replicas + 1..=boxes {
        // Among the first `n` shards, the box being added gets `n * replicas / count` members in total.
        let members = (shard + 1) * replicas / count;
        if members > shard * replicas / count {
            positions[(members + count) % replicas] = count - 1;
        }
    }
    positions
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn adding_a_box_moves_at_most_one_member_per_shard_and_adding_a_shard_moves_none() {
        for replicas in 1..=5 {
            for boxes in replicas..=12 {
                let sets = |shards, boxes| {
                    let placement = placement(shards, replicas, &vec![true; boxes]).into_iter();
                    placement.map(BTreeSet::from_iter).collect::<Vec<BTreeSet<usize>>>()
                };
                let now = sets(32, boxes);
                assert!(now.iter().all(|positions| positions.len() == replicas), "each on a box of its own");
                assert_eq!(sets(33, boxes)[..32], now);
                for (before, after) in now.iter().zip(sets(32, boxes + 1)) {
                    assert!(after.difference(before).count() <= 1, "{before:?} {after:?}");
                }
            }
        }
    }

    #[test]
    fn only_the_members_of_a_drained_box_move() {
        for (boxes, drained) in (4..=9).flat_map(|boxes| (0..boxes).map(move |drained| (boxes, drained))) {
            let usable: Vec<bool> = (0..boxes).map(|position| position != drained).collect();
            for (before, after) in placement(16, 3, &vec![true; boxes]).iter().zip(placement(16, 3, &usable))
            {
                let after = BTreeSet::from_iter(after);
                assert!(after.len() == 3 && !after.contains(&drained), "{after:?}");
                assert!(before.iter().all(|position| *position == drained || after.contains(position)));
            }
        }
    }

    #[test]
    fn members_and_leaders_are_balanced_across_boxes() {
        for replicas in [1, 3, 5] {
            for boxes in replicas..=12 {
                for shards in [1, 2, 3, 4, 6, 8, 12] {
                    let placement = placement(shards, replicas, &vec![true; boxes]);
                    let most = |of: &dyn Fn(&Vec<usize>) -> Vec<usize>| {
                        let positions: Vec<usize> = placement.iter().flat_map(of).collect();
                        (0..boxes)
                            .map(|on| positions.iter().filter(|position| **position == on).count())
                            .max()
                    };
                    let shards = shards as usize;
                    assert!(most(&Clone::clone) <= Some((shards * replicas).div_ceil(boxes) + 1));
                    assert!(most(&|positions| vec![positions[0]]) <= Some(shards.div_ceil(boxes) + 1));
                }
            }
        }
    }
}
