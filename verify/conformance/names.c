/* A name service for tests, loaded with LD_PRELOAD. It answers for names in the domain "test", and asks no name server.
 *
 * The file $SERIATIM_TEST_NAMES/NAME has the milliseconds that a lookup takes, then the name's addresses. Without any address, the
 * name service fails for the moment. Without the file, the name does not exist. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **list) {
    __typeof__(&getaddrinfo) system_lookup = dlsym(RTLD_NEXT, "getaddrinfo");
    const char *directory = getenv("SERIATIM_TEST_NAMES"), *domain = name ? strstr(name, ".test") : NULL;
    if (!directory || !domain || (hints && (hints->ai_flags & AI_NUMERICHOST))) return system_lookup(name, service, hints, list);

    char path[4096], address[64];
    snprintf(path, sizeof path, "%s/%.*s.test", directory, (int)(domain - name), name);
    FILE *entry = fopen(path, "re");
    if (!entry) return EAI_NONAME;
    long ms = 0;
    if (fscanf(entry, "%ld", &ms) == 1) {
        struct timespec rest = {.tv_sec = ms / 1000, .tv_nsec = ms % 1000 * 1000000};
        while (nanosleep(&rest, &rest) != 0) continue;
    }
    struct addrinfo numeric = {.ai_flags = AI_NUMERICHOST, .ai_socktype = SOCK_STREAM}, **end = list;
    *end = NULL;
    while (fscanf(entry, "%63s", address) == 1) {
        if (system_lookup(address, service, &numeric, end) == 0) end = &(*end)->ai_next;
    }
    fclose(entry);
    return *list ? 0 : EAI_AGAIN;
}
