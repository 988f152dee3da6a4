// Short parallel loops, whose threads spin at each barrier.
int main(void) {
    static long sums[64];
    for (int round = 0; round < 2000; round++) {
#pragma omp parallel for
        for (int item = 0; item < 64; item++) sums[item] += item;
    }
    return sums[1] != 2000;
}
