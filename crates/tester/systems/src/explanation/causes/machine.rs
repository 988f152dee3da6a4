//! Finds the source of variation on which the failure of a system with servers depends. A plain suite has its
//! [`ranking`](crate::explanation::ranking) for that.

use ovid_search::{Answer, Cause, Machine, Scope, Source};

use crate::run::machines;
use crate::run::{Explanation, Recording, Session};
use crate::schedule::Case;

/// Any change can make a failure vanish by chance. So a source is named only if the failure stays without all
/// the others, and vanishes without it alone. Usually the first run shows that the machine does not matter.
pub(super) fn explain(session: &Session<'_>, failed: &Recording) -> anyhow::Result<Option<Explanation>> {
    let (system, fixed) = (session.subject, session.settings.machine);
    let (own, first) =
        (machines::of(system, &failed.case), fixed.or(system.machines.fixed).or(Machine::first()));
    if machines::scope(system) != Scope::Servers || own == first {
        return Ok(None);
    }
    let mut experiments = session.experiments(failed);
    let mut run = |machine, wanted| {
        let found = experiments.run(&Case { machine, ..failed.case.clone() })?;
        anyhow::Ok(found.filter(|it| it.answer == wanted).map(|it| it.run))
    };
    if run(first, Answer::Passes)?.is_none() {
        return Ok(None);
    }
    for source in Source::all().filter(|&it| own.value(it) != first.value(it)) {
        let single = first.with(source, own.value(source));
        if run(single, Answer::SameFailure)?.is_some()
            && let Some(passing) = run(own.with(source, first.value(source)), Answer::Passes)?
        {
            let flag = Machine::default().with(source, own.value(source));
            let cause =
                Cause::new(format!("the failure depends on {} (--machine {flag})", source.description()));
            return Ok(Some(experiments.conclude(cause, Some(passing))));
        }
    }
    Ok(None)
}
