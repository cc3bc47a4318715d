/* `with-cards COMMAND...` starts the driver, and becomes the command, which keeps the cards. $CARDS has their numbers. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

int main(int argc, char **argv) {
    void *driver = dlopen("libcuda.so.1", RTLD_NOW);
    if (!driver) return fprintf(stderr, "%s\n", dlerror()), 1;
    int (*start)(unsigned) = dlsym(driver, "cuInit"), (*count_cards)(int *) = dlsym(driver, "cuDeviceGetCount");
    int (*get_card)(int *, int) = dlsym(driver, "cuDeviceGet"), status = start(0), count, card;
    if (status) return fprintf(stderr, "cuInit returned error %d\n", status), 1;
    int segment = open("/dev/shm/segment", O_RDWR | O_CREAT, 0600); /* as NCCL makes one */
    if (fallocate(segment, 0, 0, 4096)) return perror("fallocate"), 1;
    char numbers[512] = "";
    count_cards(&count);
    for (int at = 0; at < count; at++) {
        get_card(&card, at);
        sprintf(strchr(numbers, 0), at ? ", %d" : "%d", card);
    }
    setenv("CARDS", numbers, 1);
    execvp(argv[1], argv + 1);
    return perror(argv[1]), 1;
}
