/* Locks, tests and unlocks COUNT byte ranges of a file. Usage: ranges COUNT FILE
 * The benchmark's crates have no safe call that locks a range. */
#define _GNU_SOURCE
#include <err.h>
#include <fcntl.h>
#include <stdlib.h>

/* There is a gap after each byte, so that locks do not merge. */
static short call(int fd, int command, short type, long number) {
    struct flock lock = {.l_type = type, .l_whence = SEEK_SET, .l_start = 2 * number, .l_len = 1};
    if (fcntl(fd, command, &lock)) err(1, "range %ld", number);
    return lock.l_type;
}

/* Gives all ranges this type, and looks at them as another owner: the open file. */
static void set_all(int fd, short type, long count) {
    for (long number = 0; number < count; number++) call(fd, F_SETLK, type, number);
    for (long number = 0; number < count; number++)
        if (call(fd, F_OFD_GETLK, F_WRLCK, number) != type)
            errx(1, "range %ld is %s", number, type == F_UNLCK ? "still locked" : "not locked");
}

int main(int argc, char **argv) {
    if (argc != 3) errx(2, "usage: ranges COUNT FILE");
    int fd = open(argv[2], O_RDWR);
    if (fd < 0) err(1, "cannot open %s", argv[2]);
    set_all(fd, F_WRLCK, atol(argv[1]));
    set_all(fd, F_UNLCK, atol(argv[1]));
    return 0;
}
