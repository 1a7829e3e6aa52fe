//! `coracle:process/processes` for components. The interface and its promises are in `wit/process/process.wit`.

use std::sync::Arc;
use std::time::SystemTime;

use wasmtime::component::{HasData, Linker, Resource, ResourceTable};
use wasmtime_wasi::p2::bindings::filesystem::types::{DescriptorFlags, OpenFlags};
use wasmtime_wasi::p2::{DynInputStream, DynOutputStream, DynPollable, subscribe};

use super::{Child, Environment, SpawnError, Spawner};
use crate::blocking::spawn_blocking;
use crate::files::{ContainerFs, FileDescription, OpenFile};
use crate::process::{MAIN_PID, Process};
use crate::stdio::{PipeReader, PipeWriter, Sink, Stdin, Stdio, pipe_pair};

mod generated {
    wasmtime::component::bindgen!({
        path: "wit/process",
        world: "coracle:process/imports",
        imports: { default: async | trappable },
        with: {
            "wasi:io/poll": wasmtime_wasi::p2::bindings::io::poll,
            "wasi:io/streams": wasmtime_wasi::p2::bindings::io::streams,
            "coracle:process/processes.pipe": crate::spawn::interface::Pipe,
            "coracle:process/processes.process": crate::spawn::Child,
        },
    });
}

use generated::coracle::process::processes::{
    self, Command, ErrorCode, Host, HostPipe, HostProcess, Input, Output, ProcessInfo, Signal,
};

type HostResult<T> = wasmtime::Result<Result<T, ErrorCode>>;

/// Both ends of a pipe; child processes get clones.
pub struct Pipe {
    reader: PipeReader,
    writer: PipeWriter,
}

impl From<SpawnError> for ErrorCode {
    fn from(error: SpawnError) -> Self {
        match error {
            SpawnError::NotFound => Self::NotFound,
            SpawnError::NotExecutable => Self::NotExecutable,
            SpawnError::TooMany => Self::TooManyProcesses,
        }
    }
}

/// Host state for the `coracle:process` bindings.
pub(crate) struct ProcessView<'a> {
    /// `None` for functions, which cannot spawn.
    pub(crate) spawner: Option<&'a Spawner>,
    pub(crate) table: &'a mut ResourceTable,
}

struct HasProcesses;

impl HasData for HasProcesses {
    type Data<'a> = ProcessView<'a>;
}

pub(crate) fn add_to_linker<T: Send + 'static>(
    linker: &mut Linker<T>,
    view: fn(&mut T) -> ProcessView<'_>,
) -> wasmtime::Result<()> {
    processes::add_to_linker::<T, HasProcesses>(linker, view)
}

/// A file to redirect a standard stream to, and the offset to read from.
struct Redirect {
    path: String,
    offset: u64,
}

impl Redirect {
    async fn open(self, root: ContainerFs, flags: DescriptorFlags) -> Result<(OpenFile, u64), ErrorCode> {
        let Self { path, offset } = self;
        let open =
            move || root.root_directory().open(path.trim_start_matches('/'), true, OpenFlags::empty(), flags);
        match spawn_blocking(open).await {
            Ok(FileDescription::File { file, .. }) if file.standard_stream().is_none() => Ok((file, offset)),
            _ => Err(ErrorCode::NoFile),
        }
    }
}

impl ProcessView<'_> {
    fn stdin(&self, spawner: &Spawner, input: Input) -> wasmtime::Result<Result<Stdin, Redirect>> {
        Ok(Ok(match input {
            Input::Inherited => spawner.stdio.stdin.clone(),
            Input::Empty => Stdin::Empty,
            Input::Pipe(pipe) => Stdin::Shared(self.table.get(&pipe)?.reader.clone()),
            Input::File((path, offset)) => return Ok(Err(Redirect { path, offset })),
        }))
    }

    fn sink(&self, spawner: &Spawner, output: Output) -> wasmtime::Result<Result<Sink, Redirect>> {
        Ok(Ok(match output {
            Output::Stdout => spawner.stdio.stdout.clone(),
            Output::Stderr => spawner.stdio.stderr.clone(),
            Output::Discarded => Sink::Discarded,
            Output::Pipe(pipe) => Sink::Shared(self.table.get(&pipe)?.writer.clone()),
            Output::File(path) => return Ok(Err(Redirect { path, offset: 0 })),
        }))
    }
}

async fn open_sink(sink: Result<Sink, Redirect>, root: &ContainerFs) -> Result<Sink, ErrorCode> {
    match sink {
        Ok(sink) => Ok(sink),
        Err(file) => {
            let permit = root.open_file_permit().ok_or(ErrorCode::NoFile)?;
            Ok(Sink::File(file.open(root.clone(), DescriptorFlags::WRITE).await?.0, permit))
        }
    }
}

/// Opens any file redirections (the `Err` values) and spawns the program.
async fn spawn(
    spawner: &Spawner,
    arguments: Vec<String>,
    environment: Environment,
    stdin: Result<Stdin, Redirect>,
    sinks: [Result<Sink, Redirect>; 2],
) -> Result<Child, ErrorCode> {
    let root = spawner.container.files();
    let stdin = match stdin {
        Ok(stdin) => stdin,
        Err(file) => {
            let (file, offset) = file.open(root.clone(), DescriptorFlags::READ).await?;
            Stdin::file(file, offset)
        }
    };
    let [stdout, stderr] = sinks;
    let stdout = open_sink(stdout, root).await?;
    let stderr = open_sink(stderr, root).await?;
    let stdio = Stdio { stdin, stdout, stderr, tty: spawner.stdio.tty };
    Ok(spawner.spawn(arguments, environment, stdio).await?)
}

impl Host for ProcessView<'_> {
    async fn spawn(&mut self, command: Command) -> HostResult<Resource<Child>> {
        let Some(spawner) = self.spawner else { return Ok(Err(ErrorCode::NotFound)) };
        let Command { arguments, environment: variables, working_directory, stdin, stdout, stderr } = command;
        let stdin = self.stdin(spawner, stdin)?;
        let sinks = [self.sink(spawner, stdout)?, self.sink(spawner, stderr)?];
        let environment = Environment { variables, working_dir: Some(working_directory) };
        match spawn(spawner, arguments, environment, stdin, sinks).await {
            Ok(child) => Ok(Ok(self.table.push(child)?)),
            Err(code) => Ok(Err(code)),
        }
    }

    async fn send_signal(&mut self, id: u32, signal: Signal) -> HostResult<()> {
        let process = self.spawner.and_then(|spawner| spawner.container.processes().get(id));
        let Some(process) = process else { return Ok(Err(ErrorCode::NotFound)) };
        match signal {
            Signal::Interrupt => process.signals.interrupt.cancel(),
            Signal::Terminate => process.signals.terminate.cancel(),
            Signal::Kill => process.signals.kill.cancel(),
        }
        Ok(Ok(()))
    }

    async fn own_id(&mut self) -> wasmtime::Result<u32> {
        Ok(self.spawner.map_or(MAIN_PID, |spawner| spawner.process.id))
    }

    async fn processes(&mut self) -> wasmtime::Result<Vec<ProcessInfo>> {
        let all = self.spawner.map(|spawner| spawner.container.processes().list()).unwrap_or_default();
        let info = |process: Arc<Process>| ProcessInfo {
            id: process.id,
            parent: process.parent,
            arguments: process.args.clone(),
            started_seconds: process
                .started_at
                .duration_since(SystemTime::UNIX_EPOCH)
                .map_or(0, |since| since.as_secs()),
            cpu_nanoseconds: u64::try_from(process.cpu.get().as_nanos()).unwrap_or(u64::MAX),
            memory_bytes: process.memory_bytes(),
        };
        Ok(all.into_iter().map(info).collect())
    }
}

impl HostPipe for ProcessView<'_> {
    async fn new(&mut self) -> wasmtime::Result<Resource<Pipe>> {
        let spawner = self.spawner.ok_or_else(|| wasmtime::Error::msg("functions cannot create pipes"))?;
        let (reader, writer) = pipe_pair(spawner.budget())?;
        Ok(self.table.push(Pipe { reader, writer })?)
    }

    async fn reader(&mut self, pipe: Resource<Pipe>) -> wasmtime::Result<Resource<DynInputStream>> {
        let stream = Stdin::Shared(self.table.get(&pipe)?.reader.clone()).stream(false);
        Ok(self.table.push(stream)?)
    }

    async fn writer(&mut self, pipe: Resource<Pipe>) -> wasmtime::Result<Resource<DynOutputStream>> {
        let stream = Sink::Shared(self.table.get(&pipe)?.writer.clone()).stream(false);
        Ok(self.table.push(stream)?)
    }

    async fn drop(&mut self, pipe: Resource<Pipe>) -> wasmtime::Result<()> {
        self.table.delete(pipe)?;
        Ok(())
    }
}

impl HostProcess for ProcessView<'_> {
    async fn id(&mut self, process: Resource<Child>) -> wasmtime::Result<u32> {
        Ok(self.table.get(&process)?.id)
    }

    async fn subscribe(&mut self, process: Resource<Child>) -> wasmtime::Result<Resource<DynPollable>> {
        subscribe(self.table, process)
    }

    async fn exit_code(&mut self, process: Resource<Child>) -> wasmtime::Result<Option<u8>> {
        // Only the low eight bits, as with `waitpid`.
        Ok(self.table.get_mut(&process)?.exit_code().map(|code| (code & 0xff) as u8))
    }

    async fn drop(&mut self, process: Resource<Child>) -> wasmtime::Result<()> {
        self.table.delete(process)?;
        Ok(())
    }
}
