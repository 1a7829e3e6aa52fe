// The Unix names that common dependencies use, but whose features WASI lacks. Constants have Linux's values.

package syscall

const (
	WNOHANG    = 1
	WUNTRACED  = 2
	WCONTINUED = 8

	SIGIO     = SIGPOLL
	SIGVTALRM = SIGVTARLM

	FD_CLOEXEC   = 1
	PRIO_PROCESS = 0
	RUSAGE_SELF  = 0

	MADV_NORMAL     = 0
	MADV_RANDOM     = 1
	MADV_SEQUENTIAL = 2
	MADV_WILLNEED   = 3
	MADV_DONTNEED   = 4
	MS_ASYNC        = 1
	MS_INVALIDATE   = 2
	MS_SYNC         = 4

	SOL_SOCKET   = 1
	SO_REUSEADDR = 2
	SO_BROADCAST = 6
	SO_SNDBUF    = 7
	SO_RCVBUF    = 8
	SO_KEEPALIVE = 9
	SO_REUSEPORT = 15
	TCP_NODELAY  = 1

	TCGETS     = 0x5401
	TCSETS     = 0x5402
	TIOCGWINSZ = 0x5413
	TIOCSWINSZ = 0x5414
)

// Syscall returns ENOSYS for every number.
const SYS_IOCTL = 16

type Flock_t struct {
	Type, Whence int16
	Start, Len   int64
	Pid          int32
}

func Exec(string, []string, []string) error     { return ENOSYS }
func Fallocate(int, uint32, int64, int64) error { return ENOSYS }
func FcntlFlock(uintptr, int, *Flock_t) error   { return ENOSYS }
func Fstatfs(int, *Statfs_t) error              { return ENOSYS }
func Getpgid(int) (int, error)                  { return 0, ENOSYS }
func Getrusage(int, *Rusage) error              { return ENOSYS }
func Chroot(string) error                       { return ENOSYS }
func Madvise([]byte, int) error                 { return ENOSYS }
func Mkfifo(string, uint32) error               { return ENOSYS }
func Mknod(string, uint32, int) error           { return ENOSYS }
func Mlock([]byte) error                        { return ENOSYS }
func Mprotect([]byte, int) error                { return ENOSYS }
func Munlock([]byte) error                      { return ENOSYS }
func Setgid(int) error                          { return ENOSYS }
func Setgroups([]int) error                     { return ENOSYS }
func Setpgid(int, int) error                    { return ENOSYS }
func Setpriority(int, int, int) error           { return ENOSYS }
func Setrlimit(int, *Rlimit) error              { return ENOSYS }
func Setsid() (int, error)                      { return 0, ENOSYS }
func Setuid(int) error                          { return ENOSYS }
func Socketpair(int, int, int) ([2]int, error)  { return [2]int{}, ENOSYS }

// UnixRights cannot report an error, but there is no Unix socket to send its result on.
func UnixRights(...int) []byte { return nil }
