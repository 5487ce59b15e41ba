//! Whether the archive can be listed, written, read and cleaned up.

use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use kv_node_archive::{Address, ArchiveOptions, PlaceError};
use rustix::fs::{Access, access};
use tokio::time::timeout;

use super::Finding;

const CHECK: &str = "archive";
const TEST_TIME_MAX: Duration = Duration::from_secs(30);

pub(super) async fn check(options: &ArchiveOptions) -> Finding {
    let address = &options.address;
    let advice = match address {
        Address::Directory(path) if path.metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound) => {
            return missing_directory(path);
        }
        Address::Directory(_) => "mount the directory, and give the node's user write permission",
        Address::Bucket { .. } => {
            "check the bucket, AWS_REGION, AWS_ENDPOINT_URL and the credentials, which need permission to list, read and \
             write objects"
        }
    };
    match timeout(TEST_TIME_MAX, test(options)).await {
        Ok(Ok(finding)) => finding,
        Ok(Err(failure)) => Finding::problem(CHECK, format!("{address} {failure}"), advice),
        Err(_) => Finding::problem(CHECK, format!("{address} does not respond"), advice),
    }
}

async fn test(options: &ArchiveOptions) -> Result<Finding, String> {
    let address = &options.address;
    let failed = |step: &str, error: object_store::Error| format!("cannot be {step}: {}", PlaceError::from(error));
    let place = address.open_for_test().map_err(|error| format!("cannot be opened: {error}"))?;
    place.clusters().await.map_err(|error| failed("listed", error))?;
    let probe = place.put_probe().await.map_err(|error| failed("written", error))?;
    let read = place.get(&probe).await;
    let deleted = place.delete(std::slice::from_ref(&probe)).await;
    if read.map_err(|error| failed("read", error))? != probe {
        return Err("returns data that differs from what was written".to_owned());
    }
    let Err(error) = deleted else {
        return Ok(Finding::ok(CHECK, format!("{address}: objects can be listed, written, read and deleted")));
    };
    let name = place.full_name(&probe);
    let failure = failed("deleted", error);
    let found = format!("objects can be listed, written and read, but the test object {name} {failure}");
    Ok(match options.keep {
        Some(_) => Finding::warning(CHECK, found, "--archive-keep needs permission to delete objects"),
        None => Finding::ok(CHECK, found),
    })
}

/// The node creates the directory, but it may also be a volume that is not mounted.
fn missing_directory(path: &Path) -> Finding {
    let parent = path.ancestors().find(|parent| parent.exists()).unwrap_or(Path::new("."));
    let shown = path.display();
    match access(parent, Access::WRITE_OK | Access::EXEC_OK) {
        Ok(()) => Finding::warning(
            CHECK,
            format!("{shown} does not exist; the node will create it"),
            "all nodes must share this directory: mount it first, if it is a volume",
        ),
        Err(error) => Finding::problem(
            CHECK,
            format!("{shown} does not exist, and cannot be created in {}: {error}", parent.display()),
            "create or mount the directory, and give the node's user write permission",
        ),
    }
}
