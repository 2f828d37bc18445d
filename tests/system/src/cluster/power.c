/* Preloaded into a server. It records how much of each write-ahead log is synced, and lets a test
 * hold syncs back. DISK_STATE is the prefix of three files:
 *   .hold     while it exists, no sync finishes
 *   .holding  created by a sync that is held
 *   .synced   a line "PATH OFFSET LENGTH" for each finished sync; padding follows OFFSET
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char *state_file(char *path, const char *suffix) {
    snprintf(path, PATH_MAX, "%s.%s", getenv("DISK_STATE"), suffix);
    return path;
}

static int sync_file(long call, int fd) {
    char link[64], file[PATH_MAX] = "", state[PATH_MAX];
    struct stat before;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    ssize_t length = readlink(link, file, sizeof file - 1);
    if (length < 4 || strcmp(file + length - 4, ".log") != 0 || fstat(fd, &before) != 0) {
        return syscall(call, fd);
    }
    /* A recovered log has no padding, and its descriptor has written nothing. */
    long long size = before.st_size, offset = lseek(fd, 0, SEEK_CUR);
    while (access(state_file(state, "hold"), F_OK) == 0) {
        close(open(state_file(state, "holding"), O_CREAT | O_WRONLY | O_CLOEXEC, 0600));
        usleep(5000);
    }
    int result = syscall(call, fd);
    if (result == 0) {
        int flags = O_CREAT | O_WRONLY | O_APPEND | O_CLOEXEC;
        int synced = open(state_file(state, "synced"), flags, 0600);
        dprintf(synced, "%s %lld %lld\n", file, offset ? offset : size, size);
        close(synced);
    }
    return result;
}

int fsync(int fd) { return sync_file(SYS_fsync, fd); }

int fdatasync(int fd) { return sync_file(SYS_fdatasync, fd); }
