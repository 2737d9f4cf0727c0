/* Checks the behavior that pfs.h documents, case by case. */
#include <errno.h>
#include <fcntl.h>
#include <pfs.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#define CHECK(condition) \
    do { \
        if (!(condition)) { \
            fprintf(stderr, "line %d: %s (errno %d: %s)\n", __LINE__, #condition, errno, strerror(errno)); \
            exit(1); \
        } \
    } while (0)
#define FAILS(call, why) CHECK((errno = 0, (call) == -1) && errno == (why))

static const char *mount_point;

/* The size of a file through the mount; -1 if it does not exist. */
static long size_there(const char *name) {
    char path[4096];
    struct stat found;
    snprintf(path, sizeof path, "%s/%s", mount_point, name);
    return stat(path, &found) == 0 ? (long)found.st_size : -1;
}

static void names(void) {
    CHECK(pfs_create("a", 1) == 0);
    CHECK(size_there("a") == 0);
    FAILS(pfs_create("a", 1), EEXIST);
    FAILS(pfs_create("wide", 100), EINVAL);
    FAILS(pfs_create("wide", 0), EINVAL);
    CHECK(size_there("wide") == -1);
    FAILS(pfs_create(NULL, 1), EINVAL);
    FAILS(pfs_open("missing", 1), ENOENT);
    FAILS(pfs_open("a", 3), EINVAL);
    FAILS(pfs_delete("missing"), ENOENT);
    FAILS(pfs_close(77), EBADF);
}

static void bytes(void) {
    char buffer[64];
    struct pfs_metadata found;
    int fd = pfs_open("a", 2);
    CHECK(fd > 0);
    FAILS(pfs_open("a", 1), EBUSY);
    CHECK(pfs_write(fd, "0123456789", 10, 0) == 10);
    CHECK(size_there("a") == 10);
    CHECK(pfs_write(fd, "ab", 2, 10) == 2);
    FAILS(pfs_write(fd, "ab", 2, 13), EINVAL);
    FAILS(pfs_write(fd, "ab", 2, -1), EINVAL);
    CHECK(pfs_read(fd, buffer, 4, 8) == 4 && memcmp(buffer, "89ab", 4) == 0);
    CHECK(pfs_read(fd, buffer, sizeof buffer, 10) == 2);
    CHECK(pfs_read(fd, buffer, sizeof buffer, 12) == 0);
    FAILS(pfs_read(fd, buffer, 1, 13), EINVAL);
    CHECK(pfs_fstat(fd, &found) == 0);
    CHECK(strcmp(found.filename, "a") == 0 && found.file_size == 12 && found.stripe_width == 1);
    CHECK(found.mtime > 1500000000 && found.ctime >= found.mtime);
    CHECK(pfs_close(fd) == 0);
    FAILS(pfs_close(fd), EBADF);
    FAILS(pfs_read(fd, buffer, 1, 0), EBADF);
    fd = pfs_open("a", 1);
    CHECK(fd > 0);
    FAILS(pfs_write(fd, "x", 1, 0), EBADF);
    CHECK(pfs_close(fd) == 0);
}

/* Another client and the mount modify the file while it is open here. */
static void others(const char *program, int own_id) {
    char buffer[8], line[4096];
    int fd = pfs_open("a", 2), file;
    CHECK(fd > 0);
    snprintf(line, sizeof line, "'%s' second %d", program, own_id);
    CHECK(system(line) == 0);
    CHECK(pfs_read(fd, buffer, 6, 0) == 6 && memcmp(buffer, "second", 6) == 0);
    snprintf(line, sizeof line, "%s/a", mount_point);
    file = open(line, O_WRONLY);
    CHECK(file >= 0 && pwrite(file, "mount!", 6, 0) == 6 && close(file) == 0);
    CHECK(pfs_read(fd, buffer, 6, 0) == 6 && memcmp(buffer, "mount!", 6) == 0);
    CHECK(unlink(line) == 0);
    FAILS(pfs_read(fd, buffer, 1, 0), ENOENT);
    CHECK(pfs_close(fd) == 0);
}

static void second(int first_id) {
    int id = pfs_initialize(), fd;
    CHECK(id > 0 && id != first_id);
    fd = pfs_open("a", 2);
    CHECK(fd > 0 && pfs_write(fd, "second", 6, 0) == 6 && pfs_close(fd) == 0);
}

/* A child made by fork has to connect by itself. */
static void child(int parent_id) {
    int status;
    pid_t pid = fork();
    CHECK(pid >= 0);
    if (pid == 0) {
        FAILS(pfs_create("child", 1), ENOTCONN);
        CHECK(pfs_initialize() > 0 && pfs_initialize() != parent_id);
        CHECK(pfs_create("child", 1) == 0);
        exit(0);
    }
    CHECK(waitpid(pid, &status, 0) == pid && status == 0);
    CHECK(size_there("child") == 0);
}

/* Each thread fills its own part of one file. */
static void *part(void *number) {
    long at = (long)number;
    char letter = (char)('a' + at);
    int i;
    for (i = 0; i < 20; i++) CHECK(pfs_write(1, &letter, 1, at * 20 + i) == 1);
    return NULL;
}

static void threads(void) {
    pthread_t all[4];
    char buffer[80];
    long i;
    memset(buffer, '.', sizeof buffer);
    CHECK(pfs_create("parts", 1) == 0 && pfs_open("parts", 2) == 1);
    CHECK(pfs_write(1, buffer, 80, 0) == 80);
    for (i = 0; i < 4; i++) CHECK(pthread_create(&all[i], NULL, part, (void *)i) == 0);
    for (i = 0; i < 4; i++) CHECK(pthread_join(all[i], NULL) == 0);
    CHECK(pfs_read(1, buffer, 80, 0) == 80);
    for (i = 0; i < 80; i++) CHECK(buffer[i] == 'a' + i / 20);
    CHECK(pfs_close(1) == 0 && pfs_delete("parts") == 0 && size_there("parts") == -1);
}

/* The test kills the server while the file `ready` exists. */
static void gone(const char *ready) {
    struct pfs_metadata found;
    time_t began;
    int fd;
    CHECK(pfs_initialize() > 0 && pfs_create("b", 1) == 0 && (fd = pfs_open("b", 2)) > 0);
    CHECK(pfs_write(fd, "b", 1, 0) == 1);
    CHECK(close(open(ready, O_CREAT | O_WRONLY, 0600)) == 0);
    while (access(ready, F_OK) == 0) usleep(1000);
    began = time(NULL);
    FAILS(pfs_fstat(fd, &found), EIO);
    CHECK(time(NULL) - began < 45);
    began = time(NULL);
    FAILS(pfs_write(fd, "c", 1, 0), EIO);
    CHECK(time(NULL) - began < 45);
    _exit(0);
}

/* Expects `number` file stores; 0 means that one of them is unreachable. */
static void stores(int number) {
    if (number == 0) {
        FAILS(pfs_initialize(), EIO);
        return;
    }
    CHECK(pfs_initialize() > 0);
    for (int width = 1; width <= number; width++) {
        struct pfs_metadata found;
        char name[] = "wide-?";
        int fd;
        name[5] = '0' + width;
        CHECK(pfs_create(name, width) == 0 && (fd = pfs_open(name, PFS_READ)) > 0);
        CHECK(pfs_fstat(fd, &found) == 0 && found.stripe_width == width && pfs_close(fd) == 0);
    }
    FAILS(pfs_create("wider", number + 1), EINVAL);
}

int main(int argc, char **argv) {
    int id, fd;
    CHECK(argc == 3);
    if (strcmp(argv[1], "second") == 0) {
        second(atoi(argv[2]));
        return 0;
    }
    if (strcmp(argv[1], "gone") == 0) gone(argv[2]);
    if (strcmp(argv[1], "stores") == 0) {
        stores(atoi(argv[2]));
        return 0;
    }
    mount_point = argv[2];
    FAILS(pfs_create("early", 1), ENOTCONN);
    id = pfs_initialize();
    CHECK(id > 0 && pfs_initialize() == id);
    names();
    bytes();
    others(argv[0], id);
    child(id);
    threads();
    CHECK(pfs_create("left", 1) == 0 && (fd = pfs_open("left", 2)) > 0);
    CHECK(pfs_write(fd, "by C", 4, 0) == 4);
    return 0;
}
