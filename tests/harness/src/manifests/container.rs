//! A process that stands in for a container. It has the container's user, variables and network. Its
//! volumes are directories, whose paths replace the mount points in its commands and variables.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use super::Outcome;
use crate::Site;
use crate::exit::wait_for_exit;

/// The user of `deploy/Dockerfile`.
pub(super) const IMAGE_USER: u32 = 10_001;

/// A directory with the three programs, which also holds all volumes and logs.
pub(super) struct Image(TempDir);

/// A container. Dropping it kills its process.
pub(super) struct Container<'a> {
    image: &'a Image,
    site: Site,
    user: u32,
    group: u32,
    variables: BTreeMap<String, String>,
    /// The directory of each mount point.
    mounts: BTreeMap<String, PathBuf>,
    log: PathBuf,
    process: Option<Child>,
}

impl Image {
    pub(super) fn new(binary: &Path) -> Outcome<Image> {
        let (dir, public) = (tempfile::tempdir()?, Permissions::from_mode(0o755));
        fs::set_permissions(&dir, public)?;
        // Another user may not be able to reach the build directory. Other processes write the
        // programs: a file that a forked thread still has open for writing cannot be executed.
        let script = r#"cd "$1" && install "$2" tinykv-ctl && for role in store placement; do
            printf '#!/bin/sh\nexec tinykv-ctl role-%s "$@"\n' $role > tinykv-$role; done && chmod 755 ./*"#;
        crate::tool::run(
            "sh",
            &[
                "-c",
                script,
                "sh",
                &dir.path().to_string_lossy(),
                &binary.canonicalize()?.to_string_lossy(),
            ],
        )?;
        Ok(Image(dir))
    }

    pub(super) fn dir(&self) -> &Path {
        self.0.path()
    }
}

impl<'a> Container<'a> {
    pub(super) fn new(
        image: &'a Image,
        name: &str,
        site: Site,
        user: u32,
        group: u32,
    ) -> Container<'a> {
        Container {
            image,
            site,
            user,
            group,
            variables: BTreeMap::new(),
            mounts: BTreeMap::new(),
            log: image.dir().join(format!("{name}.log")),
            process: None,
        }
    }

    /// Mounts a volume that the container's group may write. Creates it if it is missing.
    pub(super) fn mount(&mut self, volume: &str, path: &str) -> Outcome {
        let dir = self.image.dir().join(volume);
        fs::create_dir_all(&dir)?;
        self.share(&dir, 0o2770)?;
        self.mounts.insert(path.to_owned(), dir);
        Ok(())
    }

    /// Mounts existing files, which belong to root and the container's group.
    pub(super) fn mount_secret(&mut self, secret: &str, path: &str, mode: u32) -> Outcome {
        for file in fs::read_dir(self.image.dir().join(secret))? {
            self.share(&file?.path(), mode)?;
        }
        self.mount(secret, path)
    }

    pub(super) fn set_variable(&mut self, name: &str, value: &str) {
        self.variables.insert(name.to_owned(), value.to_owned());
    }

    /// Starts the container's own process.
    pub(super) fn start<'w>(&mut self, words: impl Iterator<Item = &'w str>) -> Outcome {
        let (output, errors) = self.site.output.open(&self.log)?;
        self.process = Some(self.command(words)?.stdout(output).stderr(errors).spawn()?);
        Ok(())
    }

    /// Runs a command to its end, and returns its output.
    pub(super) fn exec<'w>(&self, words: impl Iterator<Item = &'w str>) -> Outcome<String> {
        let mut command = self.command(words)?;
        let output = command.output()?;
        let [printed, errors] =
            [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
        if output.status.success() {
            Ok(printed.into_owned())
        } else {
            Err(format!("{command:?}: {printed}{errors}{}", self.log()).into())
        }
    }

    /// Runs `tinykv-ctl` in the container.
    pub(super) fn ctl(&self, line: &str) -> Outcome<String> {
        self.exec(
            ["tinykv-ctl", "-o", "table"]
                .into_iter()
                .chain(line.split(' ')),
        )
    }

    /// Sends SIGTERM, and returns the exit code. Fails if the process outlives `grace`.
    pub(super) async fn stop(&mut self, grace: Duration) -> Outcome<Option<i32>> {
        let process = self
            .process
            .as_mut()
            .ok_or("the container has not started")?;
        // The child has not been reaped, so its id cannot refer to another process.
        kill(Pid::from_raw(process.id().cast_signed()), Signal::SIGTERM)?;
        let status = tokio::time::timeout(grace, wait_for_exit(process)).await??;
        self.process = None;
        Ok(status.code())
    }

    pub(super) fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    fn share(&self, path: &Path, mode: u32) -> Outcome {
        chown(path, Some(0), Some(self.group))?;
        Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
    }

    fn command<'w>(&self, words: impl Iterator<Item = &'w str>) -> Outcome<Command> {
        let mut command = Command::new("setpriv");
        command
            .args([
                format!("--reuid={}", self.user),
                format!("--regid={}", self.group),
            ])
            .args(["--clear-groups", "--no-new-privs", "--pdeathsig=KILL"])
            .args(words.map(|word| self.expand(word)))
            .env_clear()
            .env(
                "PATH",
                format!("{}:/usr/bin:/bin", self.image.dir().display()),
            )
            .envs(
                self.variables
                    .iter()
                    .map(|(name, value)| (name, self.expand(value))),
            )
            .current_dir("/")
            .stdin(Stdio::null());
        self.site.prepare(&mut command)?;
        Ok(command)
    }

    /// Replaces references such as `$(POD)`, and mount points.
    fn expand(&self, word: &str) -> String {
        let mut word = word.to_owned();
        for (name, value) in &self.variables {
            word = word.replace(&format!("$({name})"), value);
        }
        for (path, dir) in &self.mounts {
            word = word.replace(path, &dir.to_string_lossy());
        }
        word
    }
}

impl Drop for Container<'_> {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            // `drop` cannot report an error, and the process also ends with its parent thread.
            let _ = process.kill().and_then(|()| process.wait());
        }
    }
}
