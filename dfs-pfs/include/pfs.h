/* Access to the files of a dfs server from C, without a mount.
 *
 * The environment variable DFS_SERVER names the server: HOST[:PORT][/DIR], or any other mount
 * source. On failure, calls return -1 and set errno; it is EIO if the server does not respond for
 * 30 s. When a call returns, its changes are on the server and visible to all clients and mounts,
 * except with PFS_WRITE_BACK. All calls are thread-safe. A child of fork(2) must call
 * pfs_initialize again, and inherits no descriptors. Calls before that fail with ENOTCONN.
 */
#ifndef DFS_PFS_H
#define DFS_PFS_H

#include <stddef.h>
#include <stdint.h>
#include <sys/types.h>
#include <time.h>

#ifdef __cplusplus
extern "C" {
#endif

/* Access modes for pfs_open. */
#define PFS_READ 1
#define PFS_READ_WRITE 2

/* Add to PFS_READ_WRITE with | to keep writes in memory until another client reads or writes their
 * bytes, until pfs_fsync or pfs_close, and at most 5 s. exit(3) saves them. They are lost if the
 * program is killed or calls _exit(2). If it loses its session, they may be lost, and the next read,
 * write, pfs_fsync or pfs_close fails with EIO. */
#define PFS_WRITE_BACK 0x100

/* File attributes. New fields are only ever appended. */
struct pfs_metadata {
    char filename[256]; /* the name it was opened by, truncated to 255 bytes */
    uint64_t file_size;
    time_t ctime;
    time_t mtime;
    int stripe_width; /* number of file stores that its data is spread over */
};

/* Connects to the server and returns this client's positive ID, which is unique among current
 * clients. Fails if the server or one of its file stores is unreachable. A second call returns the
 * same ID. */
int pfs_initialize(void);

/* Creates an empty file that is striped over stripe_width file stores. Fails with EEXIST if it
 * exists, and with EINVAL unless stripe_width is between 1 and the number of file stores. */
int pfs_create(const char *filename, int stripe_width);

/* Opens a file and returns a positive descriptor. Fails with ENOENT if it does not exist, and with
 * EBUSY if this client already has it open. Other clients may open it at the same time. The
 * descriptor stays valid if the file is renamed. Without permission, its reads or writes fail with
 * EACCES. */
int pfs_open(const char *filename, int mode);

/* Reads at an offset and returns the number of bytes read, which is short near the end of the file
 * and 0 at the end. Fails with EINVAL past the end. It sees each write entirely or not at all. */
int pfs_read(int fd, void *buf, size_t num_bytes, off_t offset);

/* Writes atomically at an offset and returns the number of bytes. Fails with EINVAL if the offset is
 * past the end of the file, and with EBADF if the file is open read-only. */
int pfs_write(int fd, const void *buf, size_t num_bytes, off_t offset);

/* Makes the writes of a descriptor durable. Without PFS_WRITE_BACK they already are. */
int pfs_fsync(int fd);

/* As pfs_fsync, and closes the descriptor even if that fails. */
int pfs_close(int fd);

/* Removes a file. Later reads, writes and pfs_fstat calls on its descriptors fail with ENOENT. */
int pfs_delete(const char *filename);

/* Fetches the current attributes of a file from the server. */
int pfs_fstat(int fd, struct pfs_metadata *meta_data);

#ifdef __cplusplus
}
#endif

#endif
