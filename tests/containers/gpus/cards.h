/* What the mock libraries share. Card N is the file /dev/nvidiaN, and each GiB of its memory is a lock on one byte of
   that file. So the memory is free again only when the last process that has the file open has ended. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { CARD_GIB = 24, UUID_PREFIX = 28 };
#define UUID "GPU-00000000-0000-0000-0000-%012d"
#define NAME "Mock card"

static int open_card(int card) {
    char path[32];
    sprintf(path, "/dev/nvidia%d", card);
    return open(path, O_RDWR);
}

static struct flock gib(int at) { return (struct flock){.l_type = F_WRLCK, .l_start = at, .l_len = 1}; }
