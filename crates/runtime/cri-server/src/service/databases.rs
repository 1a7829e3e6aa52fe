//! The `Databases` service, which passes jobs to the backend.

use std::sync::Arc;

use coracle_containers::backend::PodParts;
use coracle_containers::databases::{DatabaseJob, Operation};
use coracle_cri::databases::v1::databases_server::Databases;
use coracle_cri::databases::v1::{
    ImageConfigRequest, ImageConfigResponse, RunRequest, RunResponse, run_request,
};
use coracle_host_interfaces::maintenance::{CONFIG_BYTES_MAX, CONFIG_PATH};
use coracle_images::Store;
use coracle_util::fair::Turns;
use coracle_wasi::files::{FileError, read_image_file};
use tonic::{Request, Response, Status};

use crate::node::NodeRuntime;

/// Jobs that run at a time, in total and for one namespace. Others wait.
const JOBS_MAX: usize = 8;
const NAMESPACE_JOBS_MAX: usize = 2;

pub(crate) struct DatabaseService {
    node: Arc<NodeRuntime>,
    turns: Turns,
}

impl DatabaseService {
    pub(crate) fn new(node: Arc<NodeRuntime>) -> Self {
        Self { node, turns: Turns::new(JOBS_MAX, NAMESPACE_JOBS_MAX) }
    }

    async fn read_config(&self, image: String) -> Result<Vec<u8>, Status> {
        let images = self.node.images.clone();
        tokio::task::spawn_blocking(move || image_config(&images, &image)).await.map_err(unreadable)?
    }
}

#[tonic::async_trait]
impl Databases for DatabaseService {
    async fn run(&self, request: Request<RunRequest>) -> Result<Response<RunResponse>, Status> {
        let RunRequest { namespace, volume, capacity_file, operation } = request.into_inner();
        let _turn = self.turns.wait(&namespace).await;
        let operation = match operation.ok_or_else(|| Status::invalid_argument("the operation is missing"))? {
            run_request::Operation::Backup(backup) => {
                Operation::Backup { path: backup.path.into(), destination: backup.destination.into() }
            }
            run_request::Operation::Command(command) => Operation::Command {
                json: command.json,
                image_config: self.read_config(command.image).await?,
            },
        };
        let job =
            DatabaseJob { namespace, volume: volume.into(), capacity_file: capacity_file.into(), operation };
        let parts = PodParts {
            config: Default::default(),
            account: Arc::new(job.account(self.node.backend.account())),
            code: self.node.compilations.loader(&self.node.images, &job.namespace),
            cluster: None,
            on_volumes_lost: Box::new(|| {}),
        };
        Ok(Response::new(RunResponse { json: self.node.backend.run_database_job(parts, job).await? }))
    }

    async fn image_config(
        &self,
        request: Request<ImageConfigRequest>,
    ) -> Result<Response<ImageConfigResponse>, Status> {
        let content = self.read_config(request.into_inner().image).await?;
        Ok(Response::new(ImageConfigResponse { content }))
    }
}

/// Reads an image's runtime configuration file. A missing file is the same as an empty one.
fn image_config(images: &Store, id: &str) -> Result<Vec<u8>, Status> {
    if id.is_empty() {
        return Ok(Vec::new());
    }
    let info = images.resolve(id).ok_or_else(|| unreadable("the image is not on this node"))?;
    let Some(root) = images.image(&info).map_err(unreadable)?.root else { return Ok(Vec::new()) };
    match read_image_file(&root.path().canonicalize().map_err(unreadable)?, CONFIG_PATH, CONFIG_BYTES_MAX) {
        Err(FileError::NoEntry) => Ok(Vec::new()),
        read => read.map_err(unreadable),
    }
}

fn unreadable(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("failed to read {CONFIG_PATH} from the image: {error}"))
}
