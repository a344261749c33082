/* Makes chosen calls on files fail, and keeps what was synced. A library for LD_PRELOAD on Linux, x86-64; file_calls.rs
 * compiles it, sets its variables, and says what they hold.
 *
 * Rust programs make some of these calls without the C library, so wrapping its functions would miss them. A seccomp filter has
 * the kernel turn each call into SIGSYS instead, and the handler answers in the kernel's place. Calls of the handler itself have
 * a mark in the sixth argument, which no watched call uses, and pass the filter.
 *
 * No sync is carried out: a process that ends leaves its pages to the kernel. For a loss of power, the content at each sync is
 * copied to FILE_CALLS_SYNCED, from which the files are put together as they would be found.
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <execinfo.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <signal.h>
#include <stddef.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/auxv.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <time.h>
#include <ucontext.h>
#include <unistd.h>

#define MARK 0x0f107111L
#define PASS(...) PASS_(__VA_ARGS__, 0, 0, 0, 0, 0)
#define PASS_(nr, a, b, c, d, e, ...) syscall(nr, (long)(a), (long)(b), (long)(c), (long)(d), (long)(e), MARK)

/* In the order of KINDS in file_calls.rs. Those up to MKDIR change what is on disk. */
enum kind { CREATE, WRITE, SYNC, TRUNCATE, ALLOCATE, RENAME, UNLINK, LINK, MKDIR, OPEN, OPENDIR, READ, LIST, STAT, CLOSE };

/* Which argument says what a call is about: a descriptor, a path, or a path below the descriptor before it. */
enum subject { FILE_AT, PATH_AT, BELOW_AT };
static const struct watched { short nr; unsigned char kind, subject, argument; } watched[] = {
    {SYS_open, OPEN, PATH_AT, 0}, {SYS_openat, OPEN, BELOW_AT, 1}, {SYS_creat, CREATE, PATH_AT, 0},
    {SYS_write, WRITE, FILE_AT, 0}, {SYS_pwrite64, WRITE, FILE_AT, 0}, {SYS_writev, WRITE, FILE_AT, 0},
    {SYS_pwritev, WRITE, FILE_AT, 0}, {SYS_fsync, SYNC, FILE_AT, 0}, {SYS_fdatasync, SYNC, FILE_AT, 0},
    {SYS_ftruncate, TRUNCATE, FILE_AT, 0}, {SYS_truncate, TRUNCATE, PATH_AT, 0}, {SYS_fallocate, ALLOCATE, FILE_AT, 0},
    {SYS_rename, RENAME, PATH_AT, 1}, {SYS_renameat, RENAME, BELOW_AT, 3}, {SYS_renameat2, RENAME, BELOW_AT, 3},
    {SYS_unlink, UNLINK, PATH_AT, 0}, {SYS_unlinkat, UNLINK, BELOW_AT, 1}, {SYS_rmdir, UNLINK, PATH_AT, 0},
    {SYS_link, LINK, PATH_AT, 1}, {SYS_linkat, LINK, BELOW_AT, 3}, {SYS_mkdir, MKDIR, PATH_AT, 0},
    {SYS_mkdirat, MKDIR, BELOW_AT, 1}, {SYS_read, READ, FILE_AT, 0}, {SYS_pread64, READ, FILE_AT, 0},
    {SYS_readv, READ, FILE_AT, 0}, {SYS_preadv, READ, FILE_AT, 0}, {SYS_getdents64, LIST, FILE_AT, 0},
    {SYS_stat, STAT, PATH_AT, 0}, {SYS_statx, STAT, BELOW_AT, 1}, {SYS_newfstatat, STAT, BELOW_AT, 1},
    {SYS_statfs, STAT, PATH_AT, 0}, {SYS_fstat, STAT, FILE_AT, 0}, {SYS_fstatfs, STAT, FILE_AT, 0},
    {SYS_close, CLOSE, FILE_AT, 0}};
/* Other ways to move data between files. The standard library goes back to reads and writes where a kernel lacks them. */
static const short absent[] = {SYS_copy_file_range, SYS_sendfile, SYS_splice};
#define COUNT(array) (int)(sizeof array / sizeof *array)

/* A fault: the `nth` call of a kind, path, thread and stack fails, and for `ms` after that all that `also` names. */
struct fault {
    unsigned kind, also;      /* sets of kinds; without `also`, the same calls go on to fail */
    long nth, ms;             /* 0 ms: once; below 0: for good */
    int error;                /* 0: half of the bytes are read or written */
    int kill;                 /* which changing call after the fault ends the process; 0: none */
    char path[300], thread[40];
    int steps, ranges;        /* functions that have to be on the stack in this order, each some ranges of addresses */
    struct { unsigned long from, to; int step; } stack[2000];
    long seen, changes, struck_at; /* shared by the threads */
};
static struct fault faults[2]; /* the second waits until the first has struck */
static int fault_count;
static char dir[PATH_MAX], synced[PATH_MAX], slow_syncs[PATH_MAX];
static int trace = -1, slow_us;
static unsigned long base; /* where the program is in memory */
static __thread int inside __attribute__((tls_model("initial-exec")));

static long now_ms(void) {
    struct timespec now;
    clock_gettime(CLOCK_MONOTONIC, &now);
    return now.tv_sec * 1000 + now.tv_nsec / 1000000 + 1;
}

/* The path of a descriptor. */
static int path_of(int fd, char *out) {
    char link[40];
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    long length = fd == AT_FDCWD ? PASS(SYS_readlink, "/proc/self/cwd", out, PATH_MAX - 1)
                                 : PASS(SYS_readlink, link, out, PATH_MAX - 1);
    out[length < 0 ? 0 : length] = 0;
    return length > 0;
}

/* The path below `dir` that a call is about; NULL for all others. */
static const char *subject_of(const struct watched *call, const long *args, char *out) {
    const char *given = call->subject == FILE_AT ? NULL : (const char *)args[call->argument];
    if (given && *given == '/') {
        snprintf(out, PATH_MAX, "%s", given);
    } else {
        int fd = call->subject == FILE_AT ? args[0] : call->subject == PATH_AT ? AT_FDCWD : args[call->argument - 1];
        if (!path_of(fd, out)) return NULL;
        size_t length = strlen(out);
        if (given && *given) snprintf(out + length, PATH_MAX - length, "/%s", given);
    }
    size_t length = strlen(dir);
    if (strncmp(out, dir, length) || (out[length] && out[length] != '/')) return NULL;
    return out[length] ? out + length + 1 : ".";
}

/* Whether a call takes space that it does not have yet: on a full disk the others succeed. */
static int takes_space(const struct watched *call, enum kind kind, const char *path, const long *args) {
    if (kind == CREATE || kind == MKDIR) {
        char full[PATH_MAX + 1];
        snprintf(full, sizeof full, "%s/%s", dir, path);
        return PASS(SYS_access, full, F_OK) != 0;
    }
    struct stat file;
    if (kind != WRITE || PASS(SYS_fstat, args[0], &file) || !S_ISREG(file.st_mode)) return 1;
    int is_placed = call->nr == SYS_pwrite64 || call->nr == SYS_pwritev, is_plain = call->nr == SYS_pwrite64 || call->nr == SYS_write;
    long from = is_placed ? args[3] : PASS(SYS_lseek, args[0], 0, SEEK_CUR);
    return from + (is_plain ? args[2] : 1) > file.st_size;
}

/* Whether the functions of a fault are on the stack. */
static int comes_from(const struct fault *fault) {
    void *frames[64];
    int count = fault->steps ? backtrace(frames, COUNT(frames)) : 0, step = 0;
    for (int i = 0; i < count && step < fault->steps; i++)
        for (int r = 0; r < fault->ranges; r++) {
            unsigned long at = (unsigned long)frames[i] - base - 1; /* a frame is where a call returns to */
            if (fault->stack[r].step == step && at >= fault->stack[r].from && at < fault->stack[r].to) {
                step++;
                break;
            }
        }
    return step == fault->steps;
}

static int fits(const struct fault *fault, enum kind kind, const char *path, const char *thread) {
    return (fault->kind >> kind & 1) && !fnmatch(fault->path, path, FNM_EXTMATCH) &&
           !fnmatch(fault->thread, thread, FNM_EXTMATCH) && comes_from(fault);
}

/* Whether a fault meets this call. */
static int strikes(struct fault *fault, const struct watched *call, enum kind kind, const char *path, const char *thread,
                   const long *args) {
    long struck_at = __atomic_load_n(&fault->struck_at, __ATOMIC_SEQ_CST);
    if (struck_at && (!fault->ms || (fault->ms > 0 && now_ms() - struck_at >= fault->ms))) return 0;
    if (struck_at && fault->also ? !(fault->also >> kind & 1) : !fits(fault, kind, path, thread)) return 0;
    if ((fault->error == ENOSPC || fault->error == EDQUOT) && !takes_space(call, kind, path, args)) return 0;
    if (struck_at) return 1;
    if (__atomic_add_fetch(&fault->seen, 1, __ATOMIC_SEQ_CST) != fault->nth) return 0;
    char line[PATH_MAX + 200];
    int length = snprintf(line, sizeof line, "file call failed: %s in %s: %s\n", path, thread,
                          fault->error ? strerrorname_np(fault->error) : "short");
    PASS(SYS_write, 2, line, length);
    /* From here on calls of other threads may end the process. */
    __atomic_store_n(&fault->struck_at, now_ms(), __ATOMIC_SEQ_CST);
    return 1;
}

static void record(const struct watched *call, enum kind kind, const char *path, const char *thread, const long *args) {
    char line[PATH_MAX + 1500];
    void *frames[64];
    int count = backtrace(frames, COUNT(frames));
    int length = snprintf(line, PATH_MAX + 60, "%d\t%d\t%s\t%s\t", kind, takes_space(call, kind, path, args), thread, path);
    for (int i = 0; i < count; i++) length += sprintf(line + length, "%lx ", (unsigned long)frames[i] - base - 1);
    line[length - 1] = '\n';
    PASS(SYS_write, trace, line, length);
}

/* Copies what a sync makes durable, under the file's number: of a file its bytes, of a directory (`.d`) numbers and names. */
static void keep(int fd) {
    char from[40], part[PATH_MAX + 60], whole[PATH_MAX + 40], buffer[1 << 16];
    struct stat file;
    if (PASS(SYS_fstat, fd, &file)) return;
    snprintf(from, sizeof from, "/proc/self/fd/%d", fd);
    snprintf(whole, sizeof whole, "%s/%lu%s", synced, file.st_ino, S_ISDIR(file.st_mode) ? ".d" : "");
    snprintf(part, sizeof part, "%s.%d", whole, gettid());
    int out = PASS(SYS_open, part, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
    if (S_ISDIR(file.st_mode)) {
        DIR *names = opendir(from);
        for (struct dirent *one; names && (one = readdir(names));) {
            int length = snprintf(buffer, sizeof buffer, "%lu %s\n", one->d_ino, one->d_name);
            if (*one->d_name != '.' || one->d_name[1 + (one->d_name[1] == '.')]) PASS(SYS_write, out, buffer, length);
        }
        if (names) closedir(names);
    } else {
        int in = PASS(SYS_open, from, O_RDONLY | O_CLOEXEC);
        for (long length; (length = PASS(SYS_read, in, buffer, sizeof buffer)) > 0;) PASS(SYS_write, out, buffer, length);
        PASS(SYS_close, in);
    }
    PASS(SYS_close, out);
    PASS(SYS_rename, part, whole);
}

/* A sync takes so many milliseconds longer as a file says, which a test may change. */
static void slow_down(void) {
    char ms[12] = "";
    int file = PASS(SYS_open, slow_syncs, O_RDONLY | O_CLOEXEC);
    if (file < 0) return;
    PASS(SYS_read, file, ms, sizeof ms - 1);
    PASS(SYS_close, file);
    usleep(1000 * atoi(ms));
}

/* How much a short read or write takes. File systems write page by page, so that a short write ends with a page. */
static long half_of(const struct watched *call, const long *args) {
    long half = (args[2] + 1) / 2;
    if (call->kind != WRITE) return half;
    long at = call->nr == SYS_pwrite64 ? args[3] : PASS(SYS_lseek, args[0], 0, SEEK_CUR);
    long taken = at < 0 ? half : ((at + half + 4095) & ~4095L) - at;
    return taken < args[2] ? taken : args[2];
}

/* Makes a call, or not: what the kernel would return. */
static long answer(const struct watched *call, long *args) {
    char full[PATH_MAX * 2], thread[17] = "";
    const char *path = subject_of(call, args, full);
    enum kind kind = call->kind;
    int error = -1;
    struct stat file;
    /* To close a directory never fails, and the standard library panics if it does. */
    if (path && kind == CLOSE && !PASS(SYS_fstat, args[0], &file) && S_ISDIR(file.st_mode)) path = NULL;
    if (path) {
        int flags = call->nr == SYS_open ? args[1] : args[2];
        if (kind == OPEN) kind = flags & O_CREAT ? CREATE : flags & O_DIRECTORY ? OPENDIR : OPEN;
        prctl(PR_GET_NAME, thread);
        if (trace >= 0) record(call, kind, path, thread, args);
        if (slow_us && kind == READ && !strcmp(thread, "flotilla-engine")) usleep(slow_us);
        for (int i = 0; i < fault_count && error < 0; i++) {
            struct fault *fault = &faults[i];
            if (i > 0 && !faults[i - 1].struck_at) break;
            int kills = fault->kill && fault->struck_at && kind <= MKDIR;
            if (kills && __atomic_add_fetch(&fault->changes, 1, __ATOMIC_SEQ_CST) == fault->kill)
                PASS(SYS_kill, PASS(SYS_getpid, 0), SIGKILL);
            if (strikes(fault, call, kind, path, thread, args)) error = fault->error;
        }
        if (error > 0) {
            if (kind == CLOSE) PASS(SYS_close, args[0]); /* Linux closes in any case */
            return -error;
        }
        int is_plain = call->nr == SYS_write || call->nr == SYS_pwrite64 || call->nr == SYS_read || call->nr == SYS_pread64;
        if (error == 0 && is_plain) args[2] = half_of(call, args);
        if (kind == SYNC) {
            if (*slow_syncs) slow_down();
            if (*synced) keep(args[0]);
            return 0;
        }
    }
    long result = PASS(call->nr, args[0], args[1], args[2], args[3], args[4]);
    return result == -1 ? -errno : result;
}

static void on_call(int signal, siginfo_t *info, void *context) {
    greg_t *registers = ((ucontext_t *)context)->uc_mcontext.gregs;
    long args[5] = {registers[REG_RDI], registers[REG_RSI], registers[REG_RDX], registers[REG_R10], registers[REG_R8]};
    int before = errno;
    const struct watched *call = watched;
    (void)signal;
    while (call->nr != info->si_syscall) call++;
    if (inside) { /* the C library, called from here */
        long result = PASS(call->nr, args[0], args[1], args[2], args[3], args[4]);
        registers[REG_RAX] = result == -1 ? -errno : result;
    } else {
        inside = 1;
        registers[REG_RAX] = answer(call, args);
        inside = 0;
    }
    errno = before;
}

/* kinds also nth ms error kill path thread, then from-to-step of each range; separated by spaces. */
static void parse(char *text, struct fault *fault) {
    int used = 0;
    sscanf(text, "%u %u %ld %ld %d %d %299s %39s%n", &fault->kind, &fault->also, &fault->nth, &fault->ms, &fault->error,
           &fault->kill, fault->path, fault->thread, &used);
    for (text += used; fault->ranges < COUNT(fault->stack); text += used) {
        unsigned long from, to;
        int step;
        if (sscanf(text, " %lx-%lx-%d%n", &from, &to, &step, &used) != 3) break;
        fault->stack[fault->ranges].from = from, fault->stack[fault->ranges].to = to;
        fault->stack[fault->ranges++].step = step;
        fault->steps = step + 1;
    }
}

__attribute__((constructor)) static void begin(void) {
    const char *where = getenv("FILE_CALLS_DIR"), *to = getenv("FILE_CALLS_TRACE"), *rules = getenv("FILE_CALLS_FAULTS");
    if (!where) return;
    prctl(PR_SET_PDEATHSIG, SIGKILL); /* a test that is killed leaves nothing behind */
    snprintf(dir, sizeof dir, "%s", where);
    snprintf(synced, sizeof synced, "%s", getenv("FILE_CALLS_SYNCED") ?: "");
    slow_us = atoi(getenv("FILE_CALLS_SLOW") ?: "0");
    snprintf(slow_syncs, sizeof slow_syncs, "%s", getenv("FILE_CALLS_SLOW_SYNCS") ?: "");
    if (to) trace = fcntl(open(to, O_WRONLY | O_CREAT | O_APPEND, 0600), F_DUPFD_CLOEXEC, 300); /* out of the program's way */
    char *rest = NULL, *copy = strdup(rules ?: "");
    for (char *one = strtok_r(copy, ";", &rest); one && fault_count < COUNT(faults); one = strtok_r(NULL, ";", &rest))
        parse(one, &faults[fault_count++]);
    free(copy);
    base = getauxval(AT_PHDR) - 64; /* the program's first bytes: its headers follow 64 of them */
    backtrace((void *[4]){0}, 4);   /* loads what it needs now, not in the handler */

    struct sigaction action = {.sa_sigaction = on_call, .sa_flags = SA_SIGINFO | SA_NODEFER | SA_RESTART};
    sigaction(SIGSYS, &action, NULL);
    struct sock_filter code[2 * COUNT(watched) + 2 * COUNT(absent) + 8];
    int n = 0;
#define LOAD(offset) code[n++] = (struct sock_filter)BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offset)
#define RETURN(value) code[n++] = (struct sock_filter)BPF_STMT(BPF_RET | BPF_K, value)
#define UNLESS_SKIP(value) code[n++] = (struct sock_filter)BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, value, 0, 1)
    LOAD(offsetof(struct seccomp_data, args[5]));
    UNLESS_SKIP(MARK);
    RETURN(SECCOMP_RET_ALLOW);
    LOAD(offsetof(struct seccomp_data, nr));
    for (int i = 0; i < COUNT(watched); i++) {
        UNLESS_SKIP(watched[i].nr);
        RETURN(SECCOMP_RET_TRAP);
    }
    for (int i = 0; i < COUNT(absent); i++) {
        UNLESS_SKIP(absent[i]);
        RETURN(SECCOMP_RET_ERRNO | ENOSYS);
    }
    RETURN(SECCOMP_RET_ALLOW);
    struct sock_fprog filter = {n, code};
    if (prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) || prctl(PR_SET_SECCOMP, SECCOMP_MODE_FILTER, &filter)) {
        perror("file calls cannot be watched");
        _exit(99);
    }
}
