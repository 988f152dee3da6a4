//! Saves a cluster whose servers have started and that no fault has hit yet, and restores it for another run.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ovid_agent::time::Time;
use ovid_engine::{Record, Snapshot, mirror};

use super::{CAPTURE, Cluster, Node};
use crate::evidence::Observations;
use crate::file::System;
use crate::hosts::OPERATORS;
use crate::machine::Surroundings;

pub(crate) struct Saved {
    engine: Snapshot,
    /// A copy of the run's logs and record.
    outputs: PathBuf,
    surroundings: Surroundings,
    nodes: BTreeMap<u32, Node>,
    starts: BTreeMap<(u32, String), u32>,
    seen: Observations,
    calm_until: Time,
}

impl<'a> Cluster<'a> {
    /// `store` is a new folder.
    pub(crate) fn save(&mut self, store: &Path) -> anyhow::Result<Saved> {
        self.engine.network().record().map_or(Ok(()), Record::flush)?;
        mirror(&self.folder, &store.join("outputs"))?;
        let folders: Vec<_> =
            self.nodes.range(..OPERATORS).flat_map(|(_, node)| node.machine.own_folders()).collect();
        let engine = self.engine.save(&folders, &store.canonicalize()?.join("disks"))?;
        self.is_saved = true;
        Ok(Saved {
            engine,
            outputs: store.join("outputs"),
            surroundings: self.surroundings.clone(),
            nodes: self.nodes.clone(),
            starts: self.starts.clone(),
            seen: self.seen.clone(),
            calm_until: self.calm_until,
        })
    }

    /// `folder` gets the run's files.
    pub(crate) fn restore(
        system: &'a System,
        saved: &mut Saved,
        folder: &Path,
        cancel: &Arc<AtomicBool>,
    ) -> anyhow::Result<Self> {
        let (engine, mut nodes) = (saved.engine.restore()?, saved.nodes.clone());
        mirror(&saved.outputs, folder)?;
        let append = |path| File::options().append(true).open(path);
        engine.network().set_record(Record::new(append(folder.join(CAPTURE))?));
        for node in nodes.values_mut() {
            let logs = node.logs(folder);
            for ((log, _), path) in node.process.iter_mut().flat_map(|process| &mut process.outputs).zip(logs)
            {
                *log = Rc::new(append(path)?);
            }
        }
        Ok(Self {
            starts: saved.starts.clone(),
            seen: saved.seen.clone(),
            calm_until: saved.calm_until,
            is_saved: true,
            ..Self::of(system, engine, saved.surroundings.clone(), fs::canonicalize(folder)?, cancel, nodes)
        })
    }
}
