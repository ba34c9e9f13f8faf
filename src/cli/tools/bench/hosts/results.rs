//! The runs so far. Each finished step is saved at once, so that the benchmark can resume.

use std::io::Write;
use std::path::PathBuf;

use serde_json::Value;

use crate::cli::args::BenchArgs;
use crate::cli::error::CliError;
use crate::cli::text_file;
use crate::cli::tools::bench::compare::FILE_BYTES_MAX;

pub(super) struct Results {
    pub path: Option<PathBuf>,
    pub reports: Vec<Value>,
    /// The content of the file. Parsing and printing it again would change the last digits.
    text: String,
}

impl Results {
    pub(super) fn open(args: &BenchArgs) -> Result<Results, CliError> {
        let Some(path) = args
            .hosts
            .results
            .clone()
            .or_else(|| Some(args.report.as_ref()?.with_extension("jsonl")))
        else {
            if args.hosts.resume {
                return Err(CliError::usage("--resume needs --report or --results"));
            }
            return Ok(Results { path: None, reports: Vec::new(), text: String::new() });
        };
        if args.report.as_ref().map(std::path::absolute).and_then(Result::ok)
            == std::path::absolute(&path).ok()
        {
            return Err(CliError::file(&path, "--report and --results need different files"));
        }
        tempfile::tempfile_in(path.with_file_name("."))
            .map_err(|error| CliError::file(&path, error))?;
        let text = match (path.exists(), args.hosts.resume) {
            (false, _) => String::new(),
            (true, true) => text_file::read(&path, FILE_BYTES_MAX)?,
            (true, false) => {
                return Err(CliError::file(
                    &path,
                    "these results exist already; add --resume, or remove the file",
                ));
            }
        };
        let saved = serde_json::Deserializer::from_str(&text).into_iter::<Value>();
        let reports = saved
            .map(|report| report.ok().filter(|report| report["step"].is_string()))
            .collect::<Option<_>>();
        let reports = reports.ok_or_else(|| {
            CliError::file(&path, "these are not the results of `loggos bench --hosts`")
        })?;
        Ok(Results {
            path: Some(path),
            reports,
            text: text.lines().flat_map(|line| [line, "\n"]).collect(),
        })
    }

    pub(super) fn has(&self, step: &str) -> bool {
        self.reports.iter().any(|report| report["step"] == step)
    }

    /// Replaces the file atomically, so that it never has only a part of a step.
    pub(super) fn add(&mut self, step: &str, mut reports: Vec<Value>) -> Result<(), CliError> {
        reports.iter_mut().for_each(|report| report["step"] = step.into());
        self.text.extend(reports.iter().map(|report| format!("{report}\n")));
        self.reports.append(&mut reports);
        let Some(path) = &self.path else { return Ok(()) };
        let save = || -> std::io::Result<()> {
            let mut file = tempfile::NamedTempFile::new_in(path.with_file_name("."))?;
            file.write_all(self.text.as_bytes())?;
            file.as_file().sync_all()?;
            Ok(file.persist(path).map(drop)?)
        };
        save().map_err(|error| CliError::file(path, error))
    }
}
