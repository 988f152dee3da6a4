// Charges each order at the bank, and only later notes that. The other shops do the same.
#include <fcntl.h>
#include <netdb.h>
#include <stdio.h>
#include <unistd.h>

static void pay(int bank, int paid) {
    dprintf(bank, "charge %ld", (long)lseek(paid, 0, SEEK_END)); // CHARGES
    usleep(200000);
    dprintf(paid, "x"); // NOTES
}

int main(void) {
    struct addrinfo *address;
    int bank = socket(AF_INET, SOCK_DGRAM, 0), paid = open("paid", O_WRONLY | O_CREAT | O_APPEND, 0600);
    if (getaddrinfo("bank", "8000", NULL, &address) || connect(bank, address->ai_addr, address->ai_addrlen))
        return 1;
    for (;;) {
        usleep(50000);
        pay(bank, paid);
    }
}
