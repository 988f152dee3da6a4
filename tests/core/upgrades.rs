//! Tests replicated logs whose members run different versions of a service.

use ovid::agent::{Agent, Configure, Input, Mistake, NoMessage, Outbox, Registry, Row, Setup};
use ovid::time::Time;

use crate::core::boxes::{address, attach, box_with, lines, status};
use crate::core::world::World;

/// Counts its records. The record `new` needs feature level 2, and the command `force` proposes it anyway.
struct Versioned {
    supported: u8,
    level: u8,
    count: u8,
    halted: Option<String>,
}

impl Configure for Versioned {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let supported = setup.attr_or("version", 1)?;
        Ok(Self { supported, level: supported, count: 0, halted: None })
    }
}

impl Agent for Versioned {
    type Msg = NoMessage;

    fn handle(&mut self, _: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        assert_eq!(self.halted, None, "a halted agent gets {input:?}");
        match input {
            Input::Commands { mut commands } => {
                let line = commands.take().expect("a line");
                let records: &[&[u8]] = match line {
                    b"old" => &[b"old"],
                    b"new" if self.level >= 2 => &[b"new"],
                    b"force" => &[b"new", b"old"],
                    b"forge" => &[b"\xffovid feature level\x09"],
                    _ => &[],
                };
                for record in records {
                    out.propose(record.to_vec());
                }
                out.reply(commands.will_answer(), format!("level={} count={}", self.level, self.count));
            }
            Input::Committed { record: b"", .. } if self.supported > 1 => {}
            Input::Committed { record, .. } if record == b"old" || self.supported > 1 => self.count += 1,
            Input::Committed { index, .. } => self.halted = Some(format!("record {index} is unknown")),
            Input::Restore { rows, .. } => {
                for row in rows {
                    assert_eq!(row.key, "count");
                    self.count = row.value.as_ref().expect("a value")[0];
                }
            }
            _ => {}
        }
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        assert_eq!(self.halted, None, "the rows of a halted agent are taken");
        vec![Row { key: "count".into(), value: Some(vec![self.count].into()) }]
    }

    fn halted(&self) -> Option<&str> {
        self.halted.as_deref()
    }

    fn feature_level(&self) -> u8 {
        self.supported
    }

    fn set_feature_level(&mut self, level: u8) {
        self.level = level;
    }
}

/// Restarts box `id` with this version. Each box also has a ledger, which keeps the box running.
fn run(world: &mut World, id: u16, version: u8) {
    let entries = (0..3).map(|id| {
        let (on, log) = (address(id), r#"{"members": ["s0", "s1", "s2"]}"#);
        format!(
            r#""s{id}": {{"type": "versioned", "box": "{on}", "attrs": {{"log": {log}, "version": {version}}}}},
               "other{id}": {{"type": "ledger", "box": "{on}", "attrs": {{"log": "memory"}}}}"#
        )
    });
    let configuration = format!("{{{}}}", entries.collect::<Vec<_>>().join(", "));
    if world.runs(id) {
        world.kill(id);
    }
    let server =
        box_with(id, &configuration, Registry::builtin().with::<Versioned>("versioned"), world.now());
    world.host(id, server);
    world.run_ms(3000);
}

fn cluster(versions: [u8; 3]) -> World {
    let mut world = World::of_machines(3, 1);
    for (id, version) in (0..).zip(versions) {
        run(&mut world, id, version);
    }
    world
}

fn ask(world: &mut World, id: u16, line: &str) -> String {
    let session = attach(world, id, &format!("s{id}"));
    world.send(session, format!("{line}\n").as_bytes());
    lines(world, session).concat()
}

#[test]
fn the_feature_level_rises_only_when_all_members_support_it_and_never_falls() {
    let mut world = cluster([1, 1, 1]);
    ask(&mut world, 0, "old");
    // Member 2 has announced the new level, but is down when the others are upgraded.
    run(&mut world, 2, 2);
    world.kill(2);
    run(&mut world, 0, 2);
    run(&mut world, 1, 3);
    assert_eq!(ask(&mut world, 0, "new"), "level=1 count=1");
    run(&mut world, 2, 1);
    assert_eq!(ask(&mut world, 1, "new"), "level=1 count=1");
    run(&mut world, 2, 2);
    assert_eq!(ask(&mut world, 1, "new"), "level=2 count=1");
    assert!(ask(&mut world, 2, "log status").contains(" level=2 "));
    // Wait for a snapshot. The level is restored from it, even while a member is down.
    world.run_ms(3000);
    (0..3).for_each(|id| world.kill(id));
    run(&mut world, 0, 2);
    run(&mut world, 1, 2);
    assert_eq!(ask(&mut world, 0, "new"), "level=2 count=2");
    run(&mut world, 2, 1);
    let reply = ask(&mut world, 2, "old");
    assert!(reply.contains("has feature level 2, but this version supports only level 1"), "{reply}");
    assert_eq!(ask(&mut world, 1, "count"), "level=2 count=3");
}

#[test]
fn a_service_cannot_forge_a_feature_level() {
    let mut world = cluster([1, 1, 1]);
    ask(&mut world, 0, "forge");
    assert_eq!(ask(&mut world, 1, "count"), "level=1 count=0");
}

#[test]
fn a_member_halts_at_an_unknown_record_and_catches_up_after_its_upgrade() {
    for old in 0..3 {
        let mut world = cluster([0, 1, 2].map(|id| if id == old { 1 } else { 2 }));
        let new = (old + 1) % 3;
        ask(&mut world, new, "force");
        for _ in 0..2 {
            world.run_ms(3000);
            let agents = status(&mut world, old).agents;
            let troubles: Vec<_> =
                agents.iter().map(|agent| (agent.started, agent.trouble.as_deref())).collect();
            assert!(troubles.contains(&(false, Some("halted: record 1 is unknown"))), "{troubles:?}");
            assert!(troubles.contains(&(true, None)), "the box's other agent keeps running");
            assert_eq!(
                ask(&mut world, old, "count"),
                format!("error agent s{old} has halted: record 1 is unknown")
            );
            // After a restart, the agent halts at the same record.
            run(&mut world, old, 1);
        }
        assert_eq!(ask(&mut world, new, "old"), "level=1 count=2");
        run(&mut world, old, 2);
        assert_eq!(ask(&mut world, old, "count"), "level=2 count=3");
    }
}
