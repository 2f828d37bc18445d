// A name server for the hosts under `.test`, which all have the address 127.0.0.1. It is loaded
// with LD_PRELOAD. While the file $DNS_STATE.slow exists, each lookup takes as long as it does when
// the first of two name servers is down. While $DNS_STATE.down exists, each one fails.
// While $DNS_STATE.two exists, each host has the address 127.0.0.2 first.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <netdb.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static int is_set(const char *suffix) {
    char path[4096];
    snprintf(path, sizeof path, "%s.%s", getenv("DNS_STATE"), suffix);
    return access(path, F_OK) == 0;
}

int getaddrinfo(const char *host, const char *service, const struct addrinfo *hints,
                struct addrinfo **found) {
    __typeof__(getaddrinfo) *real = dlsym(RTLD_NEXT, "getaddrinfo");
    if (host == NULL || strstr(host, ".test") == NULL) {
        return real(host, service, hints, found);
    }
    if (is_set("down")) {
        return EAI_AGAIN;
    }
    if (is_set("slow")) {
        sleep(5);
    }
    if (is_set("two") && real("127.0.0.2", service, hints, found) == 0) {
        struct addrinfo *last = *found;
        while (last->ai_next != NULL) {
            last = last->ai_next;
        }
        return real("127.0.0.1", service, hints, &last->ai_next);
    }
    return real("127.0.0.1", service, hints, found);
}
