//! Runs the server in the foreground, from loading the configuration to shutdown.

use std::{
    fs,
    io::{self, Write},
    pin::pin,
    process::ExitCode,
    sync::Arc,
};

use crate::{
    Server, ServerError,
    config::{Config, LoadedConfig},
    platform::{self, Signals},
    server::lock_and_make_room,
    storage::{DataLock, Storage, StorageError},
};
use tokio::time::timeout;
use tracing::{error, info, warn};

use crate::cli::{
    args::Options,
    check,
    diagnostics::USAGE,
    logging::Log,
    notify, owner,
    pid_file::{self, PidFile, TakeError},
    server_files::{self, ServerFiles},
};

/// Runs a server until it receives a shutdown signal or fails.
pub(crate) fn foreground(files: &ServerFiles, options: &Options, detach: bool) -> ExitCode {
    // These must precede the log's thread.
    platform::return_large_buffers();
    platform::limit_arenas();
    let loaded = files.load();
    if let Ok(LoadedConfig { config, .. }) = &loaded {
        // This must precede the log's thread. The start reports a failure.
        let _ = config.select_krb5_conf();
    }
    let log = match Log::install(options) {
        Ok(log) => log,
        Err(error) => {
            let _ = writeln!(io::stderr(), "quorate-server: --log: {error}");
            return ExitCode::from(USAGE);
        }
    };
    if detach {
        platform::detach();
    }
    let LoadedConfig {
        config, notices, ..
    } = match loaded {
        Ok(loaded) => loaded,
        Err(invalid) => {
            for problem in invalid.problems() {
                error!("{problem}");
            }
            error!("Invalid config, exiting abnormally");
            return ExitCode::from(invalid.exit_code());
        }
    };
    info!(
        version = env!("CARGO_PKG_VERSION"),
        pid = std::process::id(),
        settings = %files.file.as_ref().map_or_else(|| "flags".into(), |file| file.display().to_string()),
        data_dir = %config.data_dir.display(),
        "starting"
    );
    for notice in notices {
        warn!("{notice}");
    }
    let _pid_file = match take_pid_file(&config, options) {
        Ok(held) => held,
        Err(taken) => {
            error!("{taken}");
            return ExitCode::FAILURE;
        }
    };
    platform::raise_file_limit();
    leave_root(&config, options);
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => {
            error!(%error, "failed to start the async runtime");
            return ExitCode::FAILURE;
        }
    };
    let ended = runtime.block_on(serve(config, &log));
    // After an aborted startup, a blocking task may still be loading the data.
    runtime.shutdown_background();
    ended
}

/// Writes the pid file, unless another process is using the data. If the file cannot be written,
/// the server runs without one; startup reports an unusable data directory.
fn take_pid_file(config: &Config, options: &Options) -> io::Result<Option<PidFile>> {
    let path = server_files::pid_file(config, options);
    if let Some(pid) = pid_file::server(&path) {
        return Err(io::Error::other(TakeError::Held(pid)));
    }
    // The pid file is usually in the data directory. The server takes the lock once its ports are
    // bound.
    DataLock::check(&config.storage_options()).map_err(io::Error::other)?;
    if config.datadir_autocreate && path.starts_with(&config.data_dir) {
        let _ = fs::create_dir_all(&config.data_dir);
    }
    let mut taken = PidFile::take(&path);
    if let Err(TakeError::Io { source, .. }) = &taken
        && source.kind() == io::ErrorKind::StorageFull
        && lock_and_make_room(config, &Storage::new(config.storage_options())).is_ok()
    {
        taken = PidFile::take(&path);
    }
    match taken {
        Ok(file) => Ok(Some(file)),
        Err(error @ TakeError::Io { .. }) => {
            warn!("{error}; `stop` and `check` will not find this server");
            Ok(None)
        }
        Err(held) => Err(io::Error::other(held)),
    }
}

/// If root has started the server on another user's data, continues as that user, who could not use
/// the files that root would create.
fn leave_root(config: &Config, options: &Options) {
    let Some(owner) = owner::of_server(config) else {
        return;
    };
    let user = &owner.name;
    owner::create_data_dirs(config);
    if let Some(problem) = check::root_only_key(config, &owner) {
        warn!(
            %user, %problem,
            "running as root, because the owner of the data directory cannot read a key; give that \
             user read access, and restart the server as root"
        );
        return owner.remain_root();
    }
    let switched = owner::take_over_files(&owner, config, options);
    match switched.and_then(|()| owner.switch_process()) {
        Ok(()) => info!(%user, "running as the owner of the data directory"),
        Err(error) => {
            warn!(
                %user, %error,
                "cannot switch from root to the owner of the data directory; run chown -R on it \
                 before that user starts the server"
            );
            owner.remain_root();
        }
    }
}

async fn serve(config: Config, log: &Log) -> ExitCode {
    let mut signals = match Signals::listen() {
        Ok(signals) => signals,
        Err(error) => {
            error!(%error, "failed to install signal handlers");
            return ExitCode::FAILURE;
        }
    };
    let shutdown_timeout = config.shutdown_timeout;
    let secure_port = config.secure_client_port;
    let server = tokio::select! {
        started = Server::start_as_program(config) => match started {
            Ok(server) => server,
            Err(error) => {
                error!("{error}");
                return ExitCode::from(start_exit_code(&error));
            }
        },
        name = signals.stop() => {
            info!(signal = name, "stopped during startup");
            return ExitCode::SUCCESS;
        }
    };
    if server.client_addr().is_none() {
        match secure_port {
            Some(port) => info!(port, "serving clients over TLS only"),
            None => warn!("not accepting clients: clientPort is not set"),
        }
    }
    // `start` reads the startup messages once it is notified.
    log.flush();
    notify::send(notify::READY);
    let name = tokio::select! {
        ended = server.stopped() => {
            // The audit lines of the last acknowledged writes may still be queued.
            let _ = timeout(shutdown_timeout, server.flush_audit_log()).await;
            return exit(ended);
        }
        name = signals.stop() => name,
    };
    info!(
        signal = name,
        "stopping gracefully: finishing in-flight requests"
    );
    notify::send(notify::STOPPING);
    let mut shutdown = pin!(server.shutdown());
    loop {
        tokio::select! {
            ended = timeout(shutdown_timeout, &mut shutdown) => match ended {
                Ok(ended) => return exit(ended),
                Err(_) if log.is_writing_audit_lines() => {}
                Err(_) => {
                    warn!(
                        ?shutdown_timeout,
                        "graceful shutdown timed out: clients are not reading their responses, or the \
                         disk is slow and may lack the last transactions"
                    );
                    return ExitCode::SUCCESS;
                }
            },
            name = signals.stop() => {
                warn!(signal = name, "stopping immediately");
                return ExitCode::FAILURE;
            }
        }
    }
}

/// Returns the exit code for a server that started and has now stopped.
fn exit(ended: Result<(), Arc<ServerError>>) -> ExitCode {
    match ended {
        Ok(()) => {
            info!("stopped");
            ExitCode::SUCCESS
        }
        Err(cause) => {
            error!("stopped: {cause}");
            ExitCode::from(match &*cause {
                ServerError::Storage(_) => WRITING_FAILED,
                _ => UNEXPECTED,
            })
        }
    }
}

/// Returns the exit code for a failed startup.
fn start_exit_code(error: &ServerError) -> u8 {
    match error {
        ServerError::Config(invalid) => invalid.exit_code(),
        ServerError::Storage(StorageError::Io { .. }) => DATA_DIR_UNUSABLE,
        _ => UNEXPECTED,
    }
}

/// Exit codes, as in Apache ZooKeeper.
const UNEXPECTED: u8 = 1;
const DATA_DIR_UNUSABLE: u8 = 3;
const WRITING_FAILED: u8 = 10;
