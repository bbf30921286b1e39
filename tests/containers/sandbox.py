"""The sandbox in which a stage runs, and helpers for the processes in it.

The sandbox has its own user, mount, network, process and IPC namespaces, and its root is an
unprivileged user of the host. It has no route out, and the kernel refuses it every change to the
host's cgroups, sysctls and firewall. All its processes end with the stage.
"""

import ctypes
import os
import shutil
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO, TypeVar

T = TypeVar("T")

# The stage's directory, as the sandbox sees it. The path is short enough for Unix sockets, and
# readable wherever the checkout is.
HOME = Path("/mnt")
TOOLS = HOME / "tools"
ARTIFACTS = HOME / "artifacts"
PACKAGED = HOME / "packaged"
CHECKOUT = HOME / "checkout"
EXAMPLE = CHECKOUT / "examples/containers"
LOGS = HOME / "logs"

# The first of the host's 65,536 IDs that the sandbox uses.
HOST_ID = 200_000
# For anything that is not a claim about Weft. Generous, because the machine may be overloaded.
DEADLINE_S = 300.0

ENVIRONMENT = {
    "HOME": str(HOME),
    "PATH": ":".join(
        [f"{TOOLS}/{name}/bin" for name in ("kubernetes", "coredns", "docker/usr")]
        + [f"{TOOLS}/docker/usr/sbin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"]
    ),
    "LANG": "C.UTF-8",
    "GOGC": "300",  # trades memory for CPU time
    "PYTHONUNBUFFERED": "1",
}
# The files that the sandbox gets from the host's /etc.
HOST_CONFIGURATION = ("group", "ld.so.cache", "os-release", "passwd", "protocols")
CLONE_NEWNS, CLONE_NEWUSER, CLONE_NEWNET = 0x20000, 0x10000000, 0x40000000


class CheckError(Exception):
    """A check or command has failed, and the stage cannot go on."""


def attempt(*command: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
    arguments = [str(argument) for argument in command]
    return subprocess.run(
        arguments, input=stdin, capture_output=True, text=True, timeout=DEADLINE_S, check=False
    )


def run(*command: object, stdin: str = "") -> str:
    """Returns the output of a command that must succeed."""
    done = attempt(*command, stdin=stdin)
    if done.returncode:
        line = " ".join(done.args)
        raise CheckError(f"`{line}` exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def shell(script: str, *prefix: object) -> None:
    run(*prefix, "sh", "-ec", script)


def daemon(name: str, *command: object) -> subprocess.Popen[bytes]:
    """Starts a process whose output goes to a log of that name."""
    with (LOGS / f"{name}.log").open("ab") as log:
        arguments = [str(argument) for argument in command]
        return subprocess.Popen(arguments, stdin=subprocess.DEVNULL, stdout=log, stderr=log)


def wait_until(
    what: str, condition: Callable[[], T | None], within: float = DEADLINE_S, every: float = 0.25
) -> T:
    """Returns the condition's first true result. It can raise `CheckError` to say what it lacks."""
    deadline = time.monotonic() + within
    while True:
        reason = ""
        try:
            if result := condition():
                return result
        except (CheckError, OSError) as error:
            reason = f": {error}"
        if time.monotonic() > deadline:
            raise CheckError(f"waited {within:.0f} s for {what}{reason}")
        time.sleep(every)


def write(path: Path, text: str, mode: int = 0o644) -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(mode)
    return path


_followed: dict[str, BinaryIO] = {}


def follow_logs(logs: dict[str, Path]) -> None:
    """Copies what is new in these logs and in those of earlier calls, even if they are deleted."""
    for name in logs.keys() - _followed.keys():
        with suppress(FileNotFoundError):
            _followed[name] = logs[name].open("rb")
    for name, log in _followed.items():
        with (LOGS / f"{name}.log").open("ab") as copy:
            copy.write(log.read())


class Host:
    """Namespaces that stand for a machine, with a link `eth0` to the sandbox's bridge."""

    def __init__(self, name: str, address: str, gateway: str) -> None:
        self.name, self.address = name, address
        ready = HOME / "hosts" / name
        ready.parent.mkdir(exist_ok=True)
        # Its first process only reaps orphans.
        first = f"hostname {name}; touch {ready}; while :; do sleep 3600 & wait; done"
        namespaces = ("--net", "--mount", "--pid", "--uts", "--ipc", "--mount-proc")
        self._holder = daemon("hosts", "unshare", *namespaces, "--kill-child", "bash", "-c", first)
        wait_until(f"the host {name}", ready.exists, every=0.02)
        (self.pid,) = children(self._holder.pid)
        self.enter = ("nsenter", f"--target={self.pid}", "-n", "-m", "-p", "-u", "-i")
        shell(f"""ip link add v{self.pid} type veth peer name eth0 netns {self.pid}
                  ip link set v{self.pid} master br0 up""")
        shell(
            f"""mount -t tmpfs run /run; mount -t tmpfs shm /dev/shm
                ip link set lo up; ip address add {on_link(address)} dev eth0 {no_dad(address)}
                ip link set eth0 up; ip route add default via {gateway}""",
            *self.enter,
        )

    def remove(self) -> None:
        self._holder.kill()
        self._holder.wait()


def on_link(address: str) -> str:
    return f"{address}/{64 if ':' in address else 24}"


def no_dad(address: str) -> str:
    """Returns the option that makes an IPv6 address usable at once."""
    return "nodad" if ":" in address else ""


def add_bridge(address: str) -> None:
    """Creates the network of the hosts. The sandbox is their gateway and name server."""
    # Without a fixed link address, the bridge would change it whenever a host comes or goes.
    shell(f"""ip link add br0 address 02:00:00:00:00:01 type bridge; ip link set br0 up
              ip address add {on_link(address)} dev br0 {no_dad(address)}""")
    write(Path("/etc/resolv.conf"), f"nameserver {address}\n")


def join_network(process: Path) -> None:
    """Moves the calling thread into the network of a process, given as its directory in /proc."""
    with (process / "ns/net").open() as namespace:
        if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), f"setns: {os.strerror(ctypes.get_errno())}")


def children(pid: int) -> list[int]:
    return [int(child) for child in run("pgrep", "--parent", pid).split()]


def cpu_seconds() -> float:
    """Returns the CPU time of the sandbox's processes, including those that have ended."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        try:
            ticks += sum(map(int, path.read_text().rpartition(")")[2].split()[11:15]))
        except OSError:
            continue
    return ticks / os.sysconf("SC_CLK_TCK")


@contextmanager
def inside() -> Iterator[None]:
    """Prepares a new sandbox from within, and reports what its stage has cost."""
    began = time.monotonic()
    shell("mount -t tmpfs run /run; mount -t tmpfs tmp /tmp; ip link set lo up")
    if run("ip", "route") + run("ip", "-6", "route", "show", "default"):
        raise CheckError("the sandbox has a route")
    try:
        yield
    finally:
        print(f"{time.monotonic() - began:.0f} s, and {cpu_seconds():.0f} s of CPU in the sandbox")


def enter(home: Path, shared: dict[Path, Path], command: list[str]) -> bool:
    """Runs a command in a new sandbox, and returns whether it succeeded. Needs root.

    `home` becomes `HOME`, and each value of `shared` appears at its key.
    """
    etc = home / "etc"
    write(etc / "nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n")
    write(etc / "hosts", "127.0.0.1 localhost\n::1 localhost\n")
    write(etc / "resolv.conf", "")
    shutil.copytree("/etc/alternatives", etc / "alternatives", symlinks=True)
    for name in HOST_CONFIGURATION:
        if Path("/etc", name).exists():
            shutil.copy(Path("/etc", name), etc)
    (home / LOGS.name).mkdir()
    run("chown", "-hR", f"{HOST_ID}:{HOST_ID}", home)

    (unshared, tell_unshared), (mapped, tell_mapped) = os.pipe(), os.pipe()
    if (pid := os.fork()) == 0:
        try:
            os.close(tell_mapped)
            _mount(home, shared)
            _unshare(CLONE_NEWUSER)
            os.write(tell_unshared, b".")
            os.read(mapped, 1)
            _become_root_and_run(command)
        except (CheckError, OSError) as error:
            print(f"cannot create the sandbox: {error}", flush=True)
        finally:
            os._exit(1)
    os.close(tell_unshared)
    if os.read(unshared, 1):
        for name in ("uid_map", "gid_map"):
            Path(f"/proc/{pid}/{name}").write_text(f"0 {HOST_ID} 65536")
        os.write(tell_mapped, b".")
    return os.waitpid(pid, 0)[1] == 0


def _unshare(flags: int) -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(flags):
        raise OSError(ctypes.get_errno(), f"unshare: {os.strerror(ctypes.get_errno())}")


def _mount(home: Path, shared: dict[Path, Path]) -> None:
    _unshare(CLONE_NEWNS)
    run("mount", "--make-rprivate", "/")
    for path, source in shared.items():
        run("mount", "--bind", "--mkdir", source, home / path.relative_to(HOME))
    for cgroup in attempt("findmnt", "-rn", "-t", "cgroup,cgroup2", "-o", "TARGET").stdout.split():
        run("mount", "-o", "remount,bind,ro", cgroup)
    run("mount", "--rbind", home, HOME)
    run("mount", "--bind", HOME / "etc", "/etc")
    os.chdir(HOME)


def _become_root_and_run(command: list[str]) -> None:
    os.setgroups([])
    os.setresgid(0, 0, 0)
    os.setresuid(0, 0, 0)
    # Each process dies with its parent, and the namespace with the shell, which reaps orphans.
    wrapper = ["setpriv", "--pdeathsig=KILL", "unshare", "--net", "--mount", "--pid", "--uts"]
    wrapper += ["--ipc", "--mount-proc", "--kill-child", "bash", "-c", '"$@" & wait $!', "stage"]
    os.execvpe(wrapper[0], wrapper + command, ENVIRONMENT)
