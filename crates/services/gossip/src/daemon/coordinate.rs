//! Vivaldi network coordinates, which estimate the round-trip time (RTT) between any two members.
//!
//! **Problem.** Clients ask for the nearest instance of a service, but measuring the RTT between every pair
//! of members is too expensive.
//!
//! **State.** Each member has a position in a low-dimensional space, plus a height that models its access
//! link. After each ack the member adjusts its position slightly, until distances in the space approximate
//! the measured RTTs.
//!
//! Source: Dabek, Cox, Kaashoek and Morris, "Vivaldi: a decentralized network coordinate system",
//! SIGCOMM 2004. As in Serf, a member uses the median of the last three RTTs to each peer, so that a single
//! late ack does not shift its position.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;

/// A member's network coordinate. The distance between two coordinates estimates the RTT.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Coordinate {
    /// The Euclidean position, in seconds. `height` is in seconds too.
    position: [f32; DIMENSIONS],
    height: f32,
    /// The estimated relative error. It is `ERROR_MAX` until the coordinate has been measured.
    error: f32,
}

/// The local member's coordinate and its recent RTT samples for each probed peer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Position {
    coordinate: Coordinate,
    samples: SortedMap<u64, [f32; SAMPLES]>,
}

const DIMENSIONS: usize = 4;
const SAMPLES: usize = 3;
/// Vivaldi's `c_c` and `c_e`: the largest fraction by which one sample adjusts the position and the error
/// estimate.
const STEP: f32 = 0.25;
const HEIGHT_MIN: f32 = 1e-5;
const ERROR_MAX: f32 = 1.5;
/// The maximum number of peers with stored samples. It can be small because only a few peers are probed at
/// any time.
const PEERS_MAX: usize = 64;
/// Larger RTT samples are discarded, because they mean that the peer was frozen or a clock jumped.
const SECONDS_MAX: f32 = 10.0;

impl Default for Coordinate {
    fn default() -> Self {
        Self { position: [0.0; DIMENSIONS], height: HEIGHT_MIN, error: ERROR_MAX }
    }
}

impl Coordinate {
    /// The length of an encoded coordinate.
    pub(crate) const BYTES: usize = 4 * (DIMENSIONS + 2);

    /// The estimated RTT to `other`, or `None` until both coordinates have been measured.
    pub(crate) fn distance(&self, other: &Self) -> Option<Duration> {
        let is_known = self.is_measured() && other.is_measured();
        is_known.then(|| Duration::from_secs_f32(self.seconds_to(other).clamp(0.0, SECONDS_MAX)))
    }

    pub(super) fn is_measured(&self) -> bool {
        self.error < ERROR_MAX
    }

    /// The position, the height and the error.
    pub(super) fn parts(&self) -> ([f32; DIMENSIONS], f32, f32) {
        (self.position, self.height, self.error)
    }

    /// The coordinate that is assumed for a member that has not published one. Members start at the origin,
    /// and publish their coordinate once they have moved away from the origin.
    pub(crate) const ORIGIN: Self = Self { position: [0.0; DIMENSIONS], height: HEIGHT_MIN, error: 1.0 };

    /// Whether this coordinate has a low error and is more than `seconds` away from `other`.
    pub(crate) fn has_left(&self, other: &Self, seconds: f32) -> bool {
        let offset =
            length(&difference(&self.position, &other.position)) + (self.height - other.height).abs();
        self.error < ERROR_MAX / 2.0 && offset > seconds
    }

    pub(crate) fn encode(&self, bytes: &mut Vec<u8>) {
        for value in self.position.iter().chain([&self.height, &self.error]) {
            bytes.extend_from_slice(&value.to_be_bytes());
        }
    }

    /// Returns `None` if a value is out of range or not a number.
    pub(crate) fn decode(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        let mut values = bytes.as_chunks().0.iter().copied().map(f32::from_be_bytes);
        let mut next = || values.next().filter(|value| value.abs() <= SECONDS_MAX);
        let mut position = [0.0; DIMENSIONS];
        for value in &mut position {
            *value = next()?;
        }
        let (height, error) = (next()?, next()?);
        (height >= 0.0 && error >= 0.0).then_some(Self { position, height, error })
    }

    fn seconds_to(&self, other: &Self) -> f32 {
        length(&difference(&self.position, &other.position)) + self.height + other.height
    }
}

impl Position {
    pub(crate) fn coordinate(&self) -> Coordinate {
        self.coordinate
    }

    /// Updates the coordinate after a probe of `peer` has measured the RTT `time`. `theirs` is the peer's
    /// coordinate.
    pub(crate) fn update(&mut self, peer: u64, theirs: &Coordinate, time: Duration, rng: &mut Rng) {
        let seconds = time.as_secs_f32();
        if seconds <= 0.0 || seconds > SECONDS_MAX {
            return;
        }
        if self.samples.len() >= PEERS_MAX && !self.samples.contains_key(&peer) {
            self.samples.pop_first();
        }
        let samples = self.samples.entry(peer).or_insert([seconds; SAMPLES]);
        samples.rotate_right(1);
        samples[0] = seconds;
        let mut sorted = *samples;
        sorted.sort_by(f32::total_cmp);
        self.move_to(theirs, sorted[SAMPLES / 2], rng);
    }

    fn move_to(&mut self, theirs: &Coordinate, seconds: f32, rng: &mut Rng) {
        let own = &mut self.coordinate;
        let estimate = own.seconds_to(theirs);
        let weight = own.error / (own.error + theirs.error).max(f32::MIN_POSITIVE);
        let sample_error = (estimate - seconds).abs() / seconds;
        own.error = (sample_error * STEP * weight + own.error * (1.0 - STEP * weight)).min(ERROR_MAX);
        let force = STEP * weight * (seconds - estimate);
        let (direction, offset) = direction(&own.position, &theirs.position, rng);
        for (value, part) in own.position.iter_mut().zip(direction) {
            *value += part * force;
        }
        if offset > HEIGHT_MIN {
            own.height = ((own.height + theirs.height) * force / offset + own.height).max(HEIGHT_MIN);
        }
        let is_in_range = own.position.iter().chain([&own.height]).all(|value| value.abs() <= SECONDS_MAX);
        if !is_in_range {
            *own = Coordinate::default();
        }
    }
}

/// The unit vector from `other` to `own`, and their distance. If the positions coincide, the direction is
/// random.
fn direction(own: &[f32; DIMENSIONS], other: &[f32; DIMENSIONS], rng: &mut Rng) -> ([f32; DIMENSIONS], f32) {
    let offset = difference(own, other);
    let distance = length(&offset);
    if distance > HEIGHT_MIN {
        return (offset.map(|value| value / distance), distance);
    }
    let random = [(); DIMENSIONS].map(|()| {
        let thousandths = u16::try_from(rng.between(1..=2000)).expect("small");
        f32::from(thousandths) / 1000.0 - 1.0
    });
    let length = length(&random).max(f32::MIN_POSITIVE);
    (random.map(|value| value / length), 0.0)
}

fn difference(one: &[f32; DIMENSIONS], other: &[f32; DIMENSIONS]) -> [f32; DIMENSIONS] {
    std::array::from_fn(|index| one[index] - other[index])
}

fn length(vector: &[f32; DIMENSIONS]) -> f32 {
    // Use only floating-point operations that give identical results on every machine.
    vector.iter().map(|value| value * value).sum::<f32>().sqrt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_that_were_never_measured_are_estimated() {
        // Two sites, 40 ms apart, with an RTT of 2 ms within a site.
        let time =
            |one: usize, other: usize| Duration::from_millis(if one % 2 == other % 2 { 2 } else { 40 });
        let mut rng = Rng::new(1);
        let mut members = vec![Position::default(); 16];
        for _ in 0..4000 {
            let (one, step) = (rng.index(16), 1 + rng.index(3));
            let other = (one + step) % 16;
            let theirs = members[other].coordinate();
            members[one].update(other as u64, &theirs, time(one, other), &mut rng);
        }
        for (one, near, far) in [(0, 8, 7), (3, 11, 12), (5, 13, 14), (10, 2, 1)] {
            let distance = |other: usize| members[one].coordinate().distance(&members[other].coordinate());
            let (near, far) = (distance(near).expect("known"), distance(far).expect("known"));
            assert!(near * 3 < far, "from {one}: {near:?} and {far:?}");
            assert!(far > Duration::from_millis(25) && far < Duration::from_millis(60), "{far:?}");
        }
    }

    #[test]
    fn encoding_round_trips_and_rejects_invalid_values() {
        let coordinate = Coordinate { position: [0.5, -0.25, 0.0, 1.0], height: 0.001, error: 0.1 };
        let mut bytes = Vec::new();
        coordinate.encode(&mut bytes);
        let mut bytes: [u8; Coordinate::BYTES] = bytes.try_into().expect("the stated length");
        assert_eq!(Coordinate::decode(&bytes), Some(coordinate));
        bytes[..4].copy_from_slice(&f32::NAN.to_be_bytes());
        assert_eq!(Coordinate::decode(&bytes), None);
    }

    #[test]
    fn a_coordinate_is_published_only_when_accurate_and_far_from_the_last() {
        let at =
            |seconds, error| Coordinate { position: [seconds, 0.0, 0.0, 0.0], height: HEIGHT_MIN, error };
        assert!(at(0.02, 0.3).has_left(&Coordinate::ORIGIN, 0.01));
        assert!(!at(0.005, 0.3).has_left(&Coordinate::ORIGIN, 0.01));
        assert!(!at(0.02, 1.4).has_left(&Coordinate::ORIGIN, 0.01));
        assert!(at(0.02, 0.3).distance(&Coordinate::ORIGIN).is_some());
    }
}
