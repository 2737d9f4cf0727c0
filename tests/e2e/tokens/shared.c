/* Uses pfs.h on files that several clients share. The first argument selects the case. */
#include <errno.h>
#include <pfs.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) \
    do { \
        if (!(condition)) { \
            fprintf(stderr, "line %d: %s (errno %d)\n", __LINE__, #condition, errno); \
            exit(1); \
        } \
    } while (0)

enum { LARGE = 12 << 20 };
static char written[LARGE], found[LARGE];

static int create(const char *name, int width, int mode) {
    int fd;
    CHECK(pfs_create(name, width) == 0 && (fd = pfs_open(name, mode)) > 0);
    return fd;
}

/* Starts another client, and returns true in it. */
static int is_child(void) {
    pid_t pid = fork();
    CHECK(pid >= 0 && (pid > 0 || pfs_initialize() > 0));
    return pid == 0;
}

static void stripe(void) {
    int fd = create("striped", 3, PFS_READ_WRITE), status;
    for (int at = 0; at < LARGE; at++) written[at] = (char)(at % 251);
    CHECK(pfs_write(fd, written, LARGE, 0) == LARGE);
    if (is_child()) {
        CHECK(pfs_read(pfs_open("striped", PFS_READ), found, LARGE, 0) == LARGE);
        exit(memcmp(written, found, LARGE) != 0);
    }
    CHECK(wait(&status) > 0 && status == 0);
}

static void atomic(void) {
    int fd = create("atomic", 1, PFS_READ_WRITE), status;
    CHECK(pfs_write(fd, written, LARGE, 0) == LARGE);
    if (is_child()) {
        fd = pfs_open("atomic", PFS_READ_WRITE);
        for (int value = 1; value <= 6; value++) {
            CHECK(pfs_write(fd, memset(written, value, LARGE), LARGE, 0) == LARGE);
        }
        exit(0);
    }
    while (waitpid(-1, &status, WNOHANG) == 0) {
        CHECK(pfs_read(fd, found, LARGE, 0) == LARGE && memcmp(found, found + 1, LARGE - 1) == 0);
    }
    CHECK(status == 0 && pfs_read(fd, found, 1, LARGE - 1) == 1 && found[0] == 6);
}

/* The working directory is a mount. */
static void renamed(void) {
    struct pfs_metadata attributes;
    int fd = create("before", 1, PFS_READ_WRITE);
    CHECK(pfs_write(fd, "one", 3, 0) == 3);
    CHECK(mkdir("below", 0755) == 0 && rename("before", "below/after") == 0);
    CHECK(pfs_create("before", 1) == 0 && pfs_write(fd, "two", 3, 3) == 3);
    CHECK(pfs_read(fd, found, 10, 0) == 6 && memcmp(found, "onetwo", 6) == 0);
    CHECK(pfs_fstat(fd, &attributes) == 0 && attributes.file_size == 6);
    CHECK(strcmp(attributes.filename, "before") == 0);
    CHECK(rename("before", "below/after") == 0);
    CHECK(pfs_read(fd, found, 1, 0) == -1 && errno == ENOENT);
    CHECK(pfs_write(fd, "x", 1, 0) == -1 && errno == ENOENT);
    CHECK(pfs_fstat(fd, &attributes) == -1 && errno == ENOENT);
}

/* The working directory is a mount. */
static void write_back(void) {
    struct pfs_metadata attributes;
    struct stat there;
    int fd = create("buffered", 1, PFS_READ_WRITE | PFS_WRITE_BACK);
    CHECK(pfs_write(fd, "synced", 6, 0) == 6);
    CHECK(pfs_fstat(fd, &attributes) == 0 && attributes.file_size == 6);
    CHECK(pfs_write(fd, "x", 1, 7) == -1 && errno == EINVAL);
    CHECK(pfs_fsync(fd) == 0 && stat("buffered", &there) == 0 && there.st_size == 6);
    CHECK(pfs_write(fd, ", closed", 8, 6) == 8 && pfs_close(fd) == 0);
    CHECK(stat("buffered", &there) == 0 && there.st_size == 14);
    CHECK(pfs_fsync(fd) == -1 && errno == EBADF);
    CHECK(pfs_open("buffered", PFS_READ | PFS_WRITE_BACK) == -1 && errno == EINVAL);
    fd = pfs_open("buffered", PFS_READ_WRITE | PFS_WRITE_BACK);
    CHECK(pfs_write(fd, ", left open", 11, 14) == 11);
}

/* One client reads the start of a file while another writes behind it. */
static void cheap(void) {
    int fd = create("cheap", 1, PFS_READ_WRITE), turns[2], done[2], status;
    char turn = 0;
    CHECK(pfs_write(fd, written, 4096, 0) == 4096 && pfs_close(fd) == 0);
    CHECK(pipe(turns) == 0 && pipe(done) == 0);
    if (is_child()) {
        fd = pfs_open("cheap", PFS_READ);
        for (int n = 0; n < 200; n++) {
            CHECK(read(turns[0], &turn, 1) == 1 && pfs_read(fd, found, 100, 0) == 100);
            CHECK(write(done[1], &turn, 1) == 1);
        }
        exit(0);
    }
    CHECK(close(done[1]) == 0 && (fd = pfs_open("cheap", PFS_READ_WRITE)) > 0);
    for (int n = 0; n < 200; n++) {
        CHECK(pfs_write(fd, "0123456789", 10, 4000 + 10 * n) == 10);
        CHECK(write(turns[1], &turn, 1) == 1 && read(done[0], &turn, 1) == 1);
    }
    CHECK(wait(&status) > 0 && status == 0);
}

int main(int argc, char **argv) {
    CHECK(argc >= 2 && pfs_initialize() > 0 && (argc == 2 || chdir(argv[2]) == 0));
    if (strcmp(argv[1], "stripe") == 0) stripe();
    else if (strcmp(argv[1], "atomic") == 0) atomic();
    else if (strcmp(argv[1], "rename") == 0) renamed();
    else if (strcmp(argv[1], "write-back") == 0) write_back();
    else if (strcmp(argv[1], "cheap") == 0) cheap();
    else return 2;
    return 0;
}
