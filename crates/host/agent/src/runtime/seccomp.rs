//! The system calls that instances may use. All others fail with EPERM.
//!
//! The list follows the default profile of moby, without calls for which instances never have the capability, such as
//! mounting, loading modules, tracing and setting clocks. `runc` ignores names that the kernel or libseccomp does not know.

use serde_json::{Value, json};

/// Allowed with any arguments.
const ALLOWED: &str = "
accept accept4 access adjtimex alarm arch_prctl bind brk cachestat capget capset chdir chmod chown chown32
chroot clock_adjtime clock_adjtime64 clock_getres clock_getres_time64 clock_gettime clock_gettime64
clock_nanosleep clock_nanosleep_time64 close close_range connect copy_file_range creat dup dup2 dup3
epoll_create epoll_create1 epoll_ctl epoll_ctl_old epoll_pwait epoll_pwait2 epoll_wait epoll_wait_old eventfd
eventfd2 execve execveat exit exit_group faccessat faccessat2 fadvise64 fadvise64_64 fallocate fanotify_mark
fchdir fchmod fchmodat fchmodat2 fchown fchown32 fchownat fcntl fcntl64 fdatasync fgetxattr flistxattr flock
fork fremovexattr fsetxattr fstat fstat64 fstatat64 fstatfs fstatfs64 fsync ftruncate ftruncate64 futex
futex_requeue futex_time64 futex_wait futex_waitv futex_wake futimesat getcpu getcwd getdents getdents64
getegid getegid32 geteuid geteuid32 getgid getgid32 getgroups getgroups32 getitimer getpeername getpgid
getpgrp getpid getppid getpriority getrandom getresgid getresgid32 getresuid getresuid32 getrlimit
get_robust_list getrusage getsid getsockname getsockopt get_thread_area gettid gettimeofday getuid getuid32
getxattr inotify_add_watch inotify_init inotify_init1 inotify_rm_watch io_cancel ioctl io_destroy io_getevents
io_pgetevents io_pgetevents_time64 ioprio_get ioprio_set io_setup io_submit ipc kill landlock_add_rule
landlock_create_ruleset landlock_restrict_self lchown lchown32 lgetxattr link linkat listen listxattr
llistxattr _llseek lremovexattr lseek lsetxattr lstat lstat64 madvise map_shadow_stack membarrier memfd_create
memfd_secret mincore mkdir mkdirat mknod mknodat mlock mlock2 mlockall mmap mmap2 modify_ldt mprotect
mq_getsetattr mq_notify mq_open mq_timedreceive mq_timedreceive_time64 mq_timedsend mq_timedsend_time64
mq_unlink mremap msgctl msgget msgrcv msgsnd msync munlock munlockall munmap name_to_handle_at nanosleep
newfstatat _newselect open openat openat2 pause pidfd_open pidfd_send_signal pipe pipe2 pkey_alloc pkey_free
pkey_mprotect poll ppoll ppoll_time64 prctl pread64 preadv preadv2 prlimit64 process_mrelease pselect6
pselect6_time64 pwrite64 pwritev pwritev2 read readahead readlink readlinkat readv recv recvfrom recvmmsg
recvmmsg_time64 recvmsg remap_file_pages removexattr rename renameat renameat2 restart_syscall rmdir rseq
rt_sigaction rt_sigpending rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait
rt_sigtimedwait_time64 rt_tgsigqueueinfo sched_getaffinity sched_getattr sched_getparam
sched_get_priority_max sched_get_priority_min sched_getscheduler sched_rr_get_interval
sched_rr_get_interval_time64 sched_setaffinity sched_setattr sched_setparam sched_setscheduler sched_yield
seccomp select semctl semget semop semtimedop semtimedop_time64 send sendfile sendfile64 sendmmsg sendmsg
sendto setfsgid setfsgid32 setfsuid setfsuid32 setgid setgid32 setgroups setgroups32 setitimer setpgid
setpriority setregid setregid32 setresgid setresgid32 setresuid setresuid32 setreuid setreuid32 setrlimit
set_robust_list setsid setsockopt set_thread_area set_tid_address setuid setuid32 setxattr shmat shmctl shmdt
shmget shutdown sigaltstack signalfd signalfd4 sigprocmask sigreturn socketcall socketpair splice stat stat64
statfs statfs64 statx symlink symlinkat sync sync_file_range syncfs sysinfo tee tgkill time timer_create
timer_delete timer_getoverrun timer_gettime timer_gettime64 timer_settime timer_settime64 timerfd_create
timerfd_gettime timerfd_gettime64 timerfd_settime timerfd_settime64 times tkill truncate truncate64 ugetrlimit
umask uname unlink unlinkat utime utimensat utimensat_time64 utimes vfork vmsplice wait4 waitid waitpid write
writev
";

/// The flags of `clone` that create namespaces. User namespaces need no capability and would allow all others.
const NEW_NAMESPACES: u64 = 0x7E02_0000;
/// `clone` is refused with these flags. The agent traces only the first process of a container.
const REFUSED_CLONE_FLAGS: u64 = NEW_NAMESPACES | libc::CLONE_PTRACE as u64;
/// `AF_VSOCK` is not restricted by network namespaces.
const AF_VSOCK: u64 = 40;

/// The x32 ABI is left out, so its calls are fatal. Debian turns it off anyway, and `runc` would compile the whole list for it
/// at every start.
#[cfg(target_arch = "x86_64")]
const ARCHITECTURES: &[&str] = &["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"];
#[cfg(target_arch = "aarch64")]
const ARCHITECTURES: &[&str] = &["SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"];

/// What a build may call besides. Buildah makes a user namespace inside that of its container, and mounts only there.
const ALLOWED_IN_BUILDS: &str =
    "mount umount umount2 pivot_root open_tree move_mount mount_setattr fsopen fsconfig fsmount sethostname";
/// A network namespace would open the kernel's firewall and routing code to a build, and it needs none.
const REFUSED_IN_BUILDS: u64 = (libc::CLONE_NEWNET | libc::CLONE_NEWCGROUP | libc::CLONE_PTRACE) as u64;

/// [`profile`] for a build in a user namespace.
pub(crate) fn build_profile() -> Value {
    let mut profile = profile();
    let names: Vec<&str> = ALLOWED_IN_BUILDS.split(' ').collect();
    profile["syscalls"].as_array_mut().expect("it was made as one").extend([
        json!({"names": names, "action": "SCMP_ACT_ALLOW"}),
        json!({"names": ["clone", "unshare"], "action": "SCMP_ACT_ALLOW",
               "args": [{"index": 0, "value": REFUSED_IN_BUILDS, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}]}),
    ]);
    profile
}

/// The `linux.seccomp` part of a runtime specification.
pub(crate) fn profile() -> Value {
    let names: Vec<&str> = ALLOWED.split_whitespace().collect();
    json!({
        "defaultAction": "SCMP_ACT_ERRNO",
        "defaultErrnoRet": libc::EPERM,
        "architectures": ARCHITECTURES,
        "syscalls": [
            {"names": names, "action": "SCMP_ACT_ALLOW"},
            {"names": ["clone"], "action": "SCMP_ACT_ALLOW",
             "args": [{"index": 0, "value": REFUSED_CLONE_FLAGS, "valueTwo": 0, "op": "SCMP_CMP_MASKED_EQ"}]},
            // A filter cannot read its flags, which are in memory. ENOSYS makes C libraries use `clone`.
            {"names": ["clone3"], "action": "SCMP_ACT_ERRNO", "errnoRet": libc::ENOSYS},
            {"names": ["socket"], "action": "SCMP_ACT_ALLOW",
             "args": [{"index": 0, "value": AF_VSOCK, "op": "SCMP_CMP_NE"}]},
            // These are the personalities that C libraries and emulators use. The last one only queries.
            personality(0x0), personality(0x0008), personality(0x2_0000), personality(0x2_0008),
            personality(0xFFFF_FFFF),
        ]
    })
}

/// The rule that allows `personality` with one value.
fn personality(value: u64) -> Value {
    json!({"names": ["personality"], "action": "SCMP_ACT_ALLOW",
           "args": [{"index": 0, "value": value, "op": "SCMP_CMP_EQ"}]})
}
