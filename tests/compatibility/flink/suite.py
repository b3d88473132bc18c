"""Two JobManagers with a streaming job: a migration, an election, a failover, and a rollback."""

from collections import Counter
from pathlib import Path

from harness import Context, Process, Result, Server
from harness.driver import java
from harness.ensemble import CONNECT_STRING, Ensemble, Settings
from harness.program import JavaProgram
from harness.scenario import Scenario, logged, require_alive
from harness.sessions import Sessions

_PROGRAM = JavaProgram("Flink", Path(__file__).parent)
_HOST = "127.0.0.1"
_JOB_ID = "a" * 32
_ELECTION = "/flink/default/leader/"
_LEADER = f"{_ELECTION}dispatcher/connection_info"
_PROGRESS = 30
"""The number of records that show that the job continues: those of about three checkpoints."""
_MEMORY = {
    "framework.heap.size": "128m",
    "framework.off-heap.size": "128m",
    "task.heap.size": "128m",
    "task.off-heap.size": "0m",
    "managed.size": "32m",
    "network.min": "32m",
    "network.max": "32m",
    "jvm-metaspace.size": "256m",
    "jvm-overhead.min": "192m",
    "jvm-overhead.max": "192m",
}
"""The TaskManager requires these sizes, which its start script would calculate."""
_WHAT = (
    "Two JobManagers and a TaskManager: migration, an election, a JobManager failover and a "
    "rollback, while a job writes each record exactly once"
)


def prepare(context: Context) -> None:
    _PROGRAM.prepare(context)


def run(context: Context) -> list[Result]:
    return _PROGRAM.run(context, _migration, _WHAT)


def _settings(directory: Path) -> Settings:
    return {
        "high-availability.type": "zookeeper",
        "high-availability.zookeeper.quorum": CONNECT_STRING,
        "high-availability.storageDir": (directory / "recovery").as_uri(),
        "execution.checkpointing.dir": (directory / "checkpoints").as_uri(),
        "execution.checkpointing.interval": "1s",
        "jobmanager.rpc.address": _HOST,
        "rest.address": _HOST,
        "rest.bind-port": "8081-8082",
        "taskmanager.host": _HOST,
        "taskmanager.cpu.cores": 1,
        **{f"taskmanager.memory.{key}": size for key, size in _MEMORY.items()},
    }


class _Cluster:
    """Flink in application mode. The job restarts if its JobManager loses the connection."""

    def __init__(self, ensemble: Ensemble) -> None:
        self._ensemble = ensemble
        self._scenario = scenario = ensemble.scenario
        self._output = scenario.directory / "output"
        settings = _settings(scenario.directory).items()
        scenario.write("config.yaml", "".join(f"{key}: {value}\n" for key, value in settings))
        self._job_managers = [self._start_job_manager(number) for number in (1, 2)]
        main = "org.apache.flink.runtime.taskexecutor.TaskManagerRunner"
        self._task_manager = self._start("taskmanager", main)
        scenario.eventually("the job starts", self._committed)
        self._sessions = Sessions(ensemble, (_ELECTION,), len(self._job_managers))

    def _start(self, name: str, main: str, *arguments: str) -> Process:
        directory = self._scenario.directory
        temporary = directory / name
        temporary.mkdir()
        options = [
            "--add-opens=java.base/java.lang=ALL-UNNAMED",
            "--add-opens=java.base/java.util=ALL-UNNAMED",
            f"-Djava.io.tmpdir={temporary}",
        ]
        classpath = _PROGRAM.classpath(self._scenario.context)
        command = java(classpath, *options, main, "--configDir", directory, *arguments)
        return self._scenario.own(Process(command, directory / f"{name}.log", cwd=directory))

    def _start_job_manager(self, number: int) -> Process:
        main = "org.apache.flink.container.entrypoint.StandaloneApplicationClusterEntryPoint"
        job = ["--job-classname", "SequenceJob", "--job-id", _JOB_ID, self._output.as_uri()]
        return self._start(f"jobmanager-{number}", main, *job)

    def _committed(self) -> Counter[int]:
        """How often each number is in the committed files. All processes must be running."""
        for process in (*self._job_managers, self._task_manager):
            require_alive(process)
        files = self._output.glob("*/part-*")
        return Counter(int(line) for path in files for line in path.read_text().splitlines())

    def _leader(self) -> Process | None:
        """The JobManager whose session has published the leader's address."""
        session = self._ensemble.ephemerals().get(_LEADER)
        if session is None:
            return None
        return next((each for each in self._job_managers if logged(each, session)), None)

    def _verify_output(self, when: str) -> None:
        goal = self._committed().total() + _PROGRESS
        self._scenario.eventually(
            f"{when}: checkpoints continue", lambda: self._committed().total() >= goal
        )
        counts = self._committed()
        wrong = [(number, counts[number]) for number in range(goal) if counts[number] != 1]
        self._scenario.check(
            f"{when}: each of {goal} records is committed exactly once",
            not wrong,
            f"{len(wrong)} records with another count, such as {wrong[:5]}",
        )

    def verify(self, when: str) -> None:
        """Checks the job's output and the sessions."""
        self._verify_output(when)
        self._sessions.verify_in_any_role(when)

    def fail_over(self) -> None:
        """Kills the leading JobManager, checks that the standby resumes the job, and adds one."""
        when = "leading JobManager killed"
        old = self._scenario.eventually("a JobManager leads", self._leader)
        self._job_managers.remove(old)
        (new,) = self._job_managers
        offset = len(new.output())
        old.kill()
        self._sessions.expire(_LEADER)
        self._scenario.eventually(f"{when}: the standby leads", lambda: self._leader() is new)
        self._verify_output(when)
        restored = f"Restoring job {_JOB_ID} from Checkpoint" in new.output()[offset:]
        self._scenario.check(f"{when}: a checkpoint was restored", restored, f"none in {new.log}")
        self._sessions.accept_new_roles(when)

        self._job_managers.append(self._start_job_manager(3))
        self._sessions = Sessions(self._ensemble, (_ELECTION,), len(self._job_managers))


def _migration(scenario: Scenario) -> None:
    ensemble = Ensemble(scenario)
    for member in ensemble.members:
        # Shortens the failover. Flink requests 60 seconds.
        member.configure({"maxSessionTimeout": 20_000})
    ensemble.start(Server.APACHE)
    cluster = _Cluster(ensemble)
    cluster.verify("before the migration")
    ensemble.migrate(cluster.verify)
    ensemble.kill_leader(cluster.verify)
    cluster.fail_over()
    ensemble.roll_back(cluster.verify)
