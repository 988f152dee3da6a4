//! Options that inject network faults into the connections between boxes (server processes). The faults apply
//! to frames, each of which carries one message between agents.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use ovid_agent::rng::Probability;
use ovid_server::config::BoxSettings;
use ovid_server::server::ExperimentSetup;

// These options override the configuration. (A `///` comment here would replace the description of the
// command that uses them.)
#[derive(Debug, Clone, Default, Args)]
pub(super) struct FaultArgs {
    /// The probability that a frame to another box is dropped, from 0 to 1 [default: as configured, or 0]
    #[arg(long, value_name = "P")]
    loss: Option<Probability>,
    /// The maximum random delay of a frame to another box, in milliseconds; frames may be reordered [default:
    /// as configured, or 0]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=3_600_000))]
    delay: Option<u64>,
    /// The probability that a frame to another box is sent twice, from 0 to 1 [default: as configured, or 0]
    #[arg(long, value_name = "P")]
    duplicate: Option<Probability>,
    /// The seed for all random decisions [default: as configured, or random]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,
}

impl FaultArgs {
    /// Overrides the configured settings with the options that were given.
    pub(super) fn apply(&self, settings: &mut BoxSettings) {
        settings.loss = self.loss.unwrap_or(settings.loss);
        settings.delay = self.delay.map_or(settings.delay, Duration::from_millis);
        settings.duplicate = self.duplicate.unwrap_or(settings.duplicate);
        settings.seed = self.seed.or(settings.seed);
    }

    /// The options that were given. They stay in effect when the box reloads its configuration.
    pub(super) fn setup(&self) -> ExperimentSetup {
        ExperimentSetup {
            loss: self.loss,
            duplicate: self.duplicate,
            delay: self.delay.map(Duration::from_millis),
        }
    }

    /// The command-line arguments that pass these options on to the box with the given `number`. Each box
    /// gets a different seed, because otherwise all boxes would drop the same frames.
    pub(super) fn arguments(&self, number: u64) -> Vec<OsString> {
        let seed = self.seed.map(|seed| seed.wrapping_add(number));
        let options = [
            self.loss.map(|loss| format!("--loss={loss}")),
            self.delay.map(|delay| format!("--delay={delay}")),
            self.duplicate.map(|duplicate| format!("--duplicate={duplicate}")),
            seed.map(|seed| format!("--seed={seed}")),
        ];
        options.into_iter().flatten().map(OsString::from).collect()
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        faults: FaultArgs,
    }

    #[test]
    fn a_box_gets_the_given_options() {
        let options =
            ["x", "--loss", "0.25", "--delay", "7", "--duplicate=1", "--seed", "18446744073709551615"];
        let asked = Cli::parse_from(options).faults;
        let passed = std::iter::once(OsString::from("x")).chain(asked.arguments(2));
        let mut settings = BoxSettings::default_of("127.0.0.1:1".parse().expect("an address"));
        Cli::parse_from(passed).faults.apply(&mut settings);
        assert_eq!((settings.loss, settings.duplicate), (Probability::percent(25), Probability::ALWAYS));
        assert_eq!((settings.delay, settings.seed), (Duration::from_millis(7), Some(1)));
    }

    #[test]
    fn settings_without_an_option_are_kept() {
        let mut settings = BoxSettings::default_of("127.0.0.1:1".parse().expect("an address"));
        settings.loss = Probability::percent(1);
        let before = settings.clone();
        FaultArgs::default().apply(&mut settings);
        assert_eq!(settings, before);
        assert!(FaultArgs::default().arguments(1).is_empty());
    }
}
