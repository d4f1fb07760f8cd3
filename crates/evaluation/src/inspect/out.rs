//! Where an inspection is written: into a directory of its own, or into that of an evaluation.

use super::Options;
use crate::files::{own_directory, results};
use ballast_common::{ErrorCode, Failure, json};
use ballast_safety::inspection::{INSPECTION, Inspection};
use ballast_safety::page::{self, PAGE};
use ballast_safety::report::REPORT;
use ballast_safety::subject::Models;
use ballast_storage::checkpoint::{LocalStore, RUN_FILE, Store};
use std::path::{Path, PathBuf};

pub(super) struct Out {
    pub(super) directory: PathBuf,
    store: LocalStore,
    /// The page of the evaluation there.
    evaluation: Option<String>,
}

impl Out {
    pub(super) fn open(options: &Options, models: &Models) -> Result<Self, Failure> {
        let run = Path::new(&options.target);
        let directory = options.out.clone().or_else(|| run.join(RUN_FILE).is_file().then(|| run.join("inspect")));
        let unnamed = || Failure::new(ErrorCode::Usage, format!("{} is no run directory: add --out", options.target));
        let directory = directory.ok_or_else(unnamed)?;
        let Some(evaluated) = results::subject(&directory.join(REPORT)) else {
            return Ok(Self { store: own_directory::open(&directory, "inspect")?, directory, evaluation: None });
        };
        if !evaluated.models.is_same_tuned_model(models) {
            let message =
                format!("{} holds the evaluation of another model: choose another --out", directory.display());
            return Err(Failure::new(ErrorCode::RunDirectoryInUse, message));
        }
        let store = LocalStore::open(&directory)?;
        let evaluation = Some(String::from_utf8_lossy(&store.get(PAGE)?).into_owned());
        Ok(Self { directory, store, evaluation })
    }

    pub(super) fn write(&self, named: &str, inspection: &Inspection) -> Result<(), Failure> {
        let page = match &self.evaluation {
            None => page::inspection(&format!("What tuning changed in {named}"), inspection)?,
            Some(page) => page::with_inspection(page, inspection)?.ok_or_else(|| {
                let message = format!("{} is damaged: evaluate again", self.directory.join(PAGE).display());
                Failure::new(ErrorCode::ReportUnreadable, message)
            })?,
        };
        self.store.put(INSPECTION, &json::file(inspection))?;
        Ok(self.store.put(PAGE, page.as_bytes())?)
    }
}
