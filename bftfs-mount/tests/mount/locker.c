// Reads orders line by line and executes them. Answers "ok ..." or "error NUMBER".
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdio.h>
#include <string.h>
#include <linux/aio_abi.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/file.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

static void on_signal(int signal) { (void)signal; }

static int command_of(const char *name) {
    static const struct { const char *name; int command; } all[] = {
        {"set", F_SETLK}, {"wait", F_SETLKW}, {"get", F_GETLK},
        {"ofd-set", F_OFD_SETLK}, {"ofd-wait", F_OFD_SETLKW}, {"ofd-get", F_OFD_GETLK}};
    for (size_t i = 0; i < sizeof all / sizeof *all; i++)
        if (!strcmp(all[i].name, name)) return all[i].command;
    return -1;
}

static short type_of(char kind) { return kind == 'r' ? F_RDLCK : kind == 'w' ? F_WRLCK : F_UNLCK; }

// Adds one to the number in the file, each time under the lock that `how` names.
static int count(int fd, const char *how, int rounds) {
    for (int round = 0; round < rounds; round++) {
        struct flock lock = {.l_type = F_WRLCK, .l_whence = SEEK_SET};
        char text[16] = "";
        int number = 0, flocks = !strcmp(how, "flock");
        if (flocks ? flock(fd, LOCK_EX) : fcntl(fd, F_SETLKW, &lock)) return -1;
        if (pread(fd, text, sizeof text - 1, 0) < 0) return -1;
        sscanf(text, "%d", &number);
        snprintf(text, sizeof text, "%015d", number + 1);
        if (pwrite(fd, text, 15, 0) != 15) return -1;
        lock.l_type = F_UNLCK;
        if (flocks ? flock(fd, LOCK_UN) : fcntl(fd, F_SETLK, &lock)) return -1;
    }
    return 0;
}

// Takes a lock of the whole file with "flock", "wait" or "ofd-wait", or releases it.
static int lock_all(int fd, const char *how, int takes) {
    struct flock lock = {.l_type = takes ? F_WRLCK : F_UNLCK, .l_whence = SEEK_SET};
    if (!strcmp(how, "flock")) return flock(fd, takes ? LOCK_EX : LOCK_UN);
    return fcntl(fd, command_of(how), &lock);
}

// Reads or writes as libaio does.
static long asynchronously(int operation, int fd, char *buffer, long offset, long length) {
    aio_context_t context = 0;
    struct iocb block = {.aio_lio_opcode = operation, .aio_fildes = fd, .aio_offset = offset,
                         .aio_buf = (unsigned long)buffer, .aio_nbytes = length};
    struct iocb *blocks[] = {&block};
    struct io_event event;
    if (syscall(SYS_io_setup, 1, &context)) return -1;
    long done = syscall(SYS_io_submit, context, 1, blocks);
    if (done == 1) done = syscall(SYS_io_getevents, context, 1, 1, &event, NULL);
    if (done == 1) done = event.res;
    syscall(SYS_io_destroy, context);
    if (done < -1) errno = -done, done = -1;
    return done;
}

// Orders for the shared mapping; there is only one.
static int map(const char *line, char *answer) {
    static char *mapped;
    static long length;
    long offset;
    int fd, rounds;
    char byte, how[32];
    if (sscanf(line, "map %d %ld", &fd, &length) == 2) {
        mapped = mmap(NULL, length, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
        return mapped == MAP_FAILED ? -1 : 0;
    }
    if (sscanf(line, "poke %ld %c", &offset, &byte) == 2) return mapped[offset] = byte, 0;
    if (sscanf(line, "every-other %ld %c", &offset, &byte) == 2) {
        for (; offset < length; offset += 2) mapped[offset] = byte;
        return 0;
    }
    // Adds one to the mapping's first byte in each round, under a lock of the descriptor. It needs
    // no msync on a local disk.
    if (sscanf(line, "add %d %31s %d", &fd, how, &rounds) == 3) {
        while (rounds--) {
            if (lock_all(fd, how, 1)) return -1;
            mapped[0]++;
            if (lock_all(fd, how, 0)) return -1;
        }
        return 0;
    }
    if (sscanf(line, "scan %ld", &offset) == 1) {
        for (; offset < length; offset += 4096) (void)((volatile char *)mapped)[offset];
        return 0;
    }
    if (sscanf(line, "read-into %d %ld", &fd, &offset) == 2)
        return pread(fd, mapped + offset, 1, 0);
    if (sscanf(line, "aio-into %d %ld", &fd, &offset) == 2)
        return asynchronously(IOCB_CMD_PREAD, fd, mapped + offset, 0, 1);
    if (!strcmp(line, "read-only\n")) return mprotect(mapped, length, PROT_READ);
    // A child has an event copied into the mapping.
    if (!strcmp(line, "epoll-into\n")) {
        struct epoll_event event = {.events = EPOLLIN};
        if (epoll_ctl(fd = epoll_create1(0), EPOLL_CTL_ADD, eventfd(1, 0), &event)) return -1;
        if (fork() == 0) _exit(epoll_wait(fd, (void *)mapped, 1, -1));
        return 0;
    }
    if (!strcmp(line, "wait-for-child\n")) return wait(NULL);
    if (sscanf(line, "peek %ld", &offset) == 1) return sprintf(answer, " %c", mapped[offset]);
    if (!strcmp(line, "msync\n")) return msync(mapped, length, MS_SYNC);
    if (!strcmp(line, "munmap\n")) return munmap(mapped, length);
    return -2;
}

// Gets the handle of a file, and opens the file by it through another mount.
static int handle(const char *line, char *answer) {
    static union {
        struct file_handle handle;
        char room[sizeof(struct file_handle) + MAX_HANDLE_SZ];
    } named;
    char path[4096];
    int fd, mount;
    if (sscanf(line, "handle-of %4095s", path) == 1) {
        named.handle.handle_bytes = MAX_HANDLE_SZ;
        return name_to_handle_at(AT_FDCWD, path, &named.handle, &mount, 0);
    }
    if (sscanf(line, "by-handle %4095s", path) != 1) return -2;
    if ((fd = open(path, O_RDONLY)) < 0) return -1;
    mount = open_by_handle_at(fd, &named.handle, O_RDONLY);
    return close(fd), sprintf(answer, " %d", mount), mount;
}

static int obey(const char *line, char *answer) {
    static char buffer[1 << 20];
    char word[32], text[4096], kind;
    int fd, number, status;
    long start, length;
    if (sscanf(line, "open %4095s", text) == 1)
        return sprintf(answer, " %d", fd = open(text, O_RDWR | O_CREAT, 0666)), fd;
    if (sscanf(line, "close %d", &fd) == 1) return close(fd);
    if (sscanf(line, "dup %d", &fd) == 1) return sprintf(answer, " %d", fd = dup(fd)), fd;
    if (sscanf(line, "flock %d %d", &fd, &number) == 2) return flock(fd, number);
    if (sscanf(line, "lease %d", &fd) == 1) return fcntl(fd, F_SETLEASE, F_WRLCK);
    if (sscanf(line, "read %d", &fd) == 1) return pread(fd, text, 1, 0);
    if (sscanf(line, "write %d", &fd) == 1) return pwrite(fd, "x", 1, 0);
    if (sscanf(line, "count %d %31s %d", &fd, word, &number) == 3) return count(fd, word, number);
    if (sscanf(line, "fork-and-close %d", &fd) == 1) {
        // The child has the same open files, but is another process.
        pid_t child = fork();
        if (child == 0) _exit(close(fd));
        return child < 0 ? -1 : waitpid(child, &status, 0);
    }
    if ((number = map(line, answer)) != -2 || (number = handle(line, answer)) != -2) return number;
    if (sscanf(line, "aio-write %d %ld %ld", &fd, &start, &length) == 3)
        return asynchronously(IOCB_CMD_PWRITE, fd, buffer, start, length);
    if (sscanf(line, "aio-read %d %ld %ld", &fd, &start, &length) == 3) {
        long done = asynchronously(IOCB_CMD_PREAD, fd, buffer, start, length);
        return sprintf(answer, " %ld", done), done;
    }
    if (sscanf(line, "cut %d %ld", &fd, &length) == 2) return ftruncate(fd, length);
    if (sscanf(line, "fstat %d", &fd) == 1) {
        struct stat seen;
        number = fstat(fd, &seen);
        return sprintf(answer, " %ld", (long)seen.st_size), number;
    }
    if (sscanf(line, "set-time %d %ld", &fd, &start) == 2) {
        struct timespec times[] = {{start, 0}, {start, 0}};
        return futimens(fd, times);
    }
    if (sscanf(line, "%31s %d %c %ld %ld", word, &fd, &kind, &start, &length) == 5) {
        struct flock lock = {.l_type = type_of(kind), .l_whence = SEEK_SET,
                             .l_start = start, .l_len = length};
        int result = fcntl(fd, command_of(word), &lock);
        if (!strstr(word, "get")) return result;
        if (lock.l_type == F_UNLCK) return sprintf(answer, " free"), result;
        sprintf(answer, " %c %ld %ld %d", lock.l_type == F_RDLCK ? 'r' : 'w',
                (long)lock.l_start, (long)lock.l_len, lock.l_pid);
        return result;
    }
    errno = ENOTTY;
    return -1;
}

int main(void) {
    char line[4200];
    struct sigaction action = {.sa_handler = on_signal};
    /* Tests name descriptors by number, and a profiler or make(1) may have left some open. */
    for (int inherited = 3; inherited < 64; inherited++) close(inherited);
    sigaction(SIGUSR1, &action, NULL);
    action.sa_flags = SA_RESTART;
    sigaction(SIGUSR2, &action, NULL);
    while (fgets(line, sizeof line, stdin)) {
        char answer[128] = "";
        if (obey(line, answer) < 0) printf("error %d\n", errno);
        else printf("ok%s\n", answer);
        fflush(stdout);
    }
    return 0;
}
