/* Preloaded into a node: a sync hangs while the file $SYNC_DIR/PID exists, and takes $SYNC_MS
   milliseconds longer while $SYNC_DIR/slow does. */
#define _GNU_SOURCE
#include <stdio.h>
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>

int fdatasync(int descriptor) {
    char path[4096];
    snprintf(path, sizeof path, "%s/%d", getenv("SYNC_DIR"), getpid());
    while (access(path, F_OK) == 0) usleep(20000);
    snprintf(path, sizeof path, "%s/slow", getenv("SYNC_DIR"));
    if (access(path, F_OK) == 0) usleep(1000 * atoi(getenv("SYNC_MS")));
    return syscall(SYS_fdatasync, descriptor);
}
