//! The file of `outbox purge --archive`: a line of JSON for each row.

use crate::{failure::Failure, json};
use outbox_core::operate::ListedRow;
use serde_json::Value;
use std::{
    fs::{File, OpenOptions},
    io::{self, BufWriter, Read, Seek, SeekFrom, Write},
    path::Path,
};

/// How far from its end a file is searched for the beginning of its last line.
const LONGEST_LINE: u64 = 64 * 1024 * 1024;

/// An archive that no other command writes to.
pub(crate) struct ArchiveFile(File);

impl ArchiveFile {
    pub(crate) fn open(path: &Path) -> Result<Self, Failure> {
        let refused = |error| {
            Failure::refused(format!(
                "cannot use {} as the archive: {error}; nothing was purged",
                path.display()
            ))
        };
        Self::prepare(path).map_err(refused)
    }

    fn prepare(path: &Path) -> io::Result<Self> {
        if path.metadata().is_ok_and(|found| !found.is_file()) {
            return Err(io::Error::other(
                "it isn't a regular file, so nobody can tell whether the rows are stored",
            ));
        }
        let mut options = OpenOptions::new();
        // Payloads can have personal data.
        #[cfg(unix)]
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
        let file = options.read(true).write(true).create(true).open(path)?;
        file.try_lock()
            .map_err(|error| io::Error::other(format!("another purge may be writing to it ({error})")))?;
        end_with_a_whole_line(&file)?;
        // The name of a new file is a part of its directory.
        #[cfg(unix)]
        File::open(path.canonicalize()?.with_file_name("."))?.sync_all()?;
        Ok(Self(file))
    }

    /// Returns when the rows are on the disk.
    pub(crate) fn append(&self, rows: &[ListedRow]) -> io::Result<()> {
        let mut writer = BufWriter::new(&self.0);
        for row in json::rows(rows) {
            writeln!(writer, "{row}")?;
        }
        writer.flush()?;
        self.0.sync_data()
    }
}

/// Removes the part of a line that a killed command has left, whose row is still in the table. Moves to the end of the file.
fn end_with_a_whole_line(mut file: &File) -> io::Result<()> {
    let (length, mut end) = (file.metadata()?.len(), Vec::new());
    file.seek(SeekFrom::Start(length.saturating_sub(LONGEST_LINE)))?;
    file.read_to_end(&mut end)?;
    let mut lines = end.rsplit(|byte| *byte == b'\n');
    let (rest, last) = (lines.next().unwrap_or_default(), lines.find(|line| !line.is_empty()));
    let other_file = || io::Error::other("it has other contents than JSON Lines; choose a new file");
    if last.is_some_and(|line| !line.starts_with(b"{")) {
        return Err(other_file());
    }
    match serde_json::from_slice::<Value>(rest) {
        _ if rest.is_empty() => Ok(()),
        Ok(Value::Object(_)) => file.write_all(b"\n"),
        Err(error) if error.is_eof() && rest.starts_with(b"{") => {
            file.set_len(length - rest.len() as u64)?;
            file.seek(SeekFrom::End(0)).map(drop)
        }
        _ => Err(other_file()),
    }
}
