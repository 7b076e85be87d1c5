// Federated training of a linear model, or of an MLP with one hidden layer, in milliseconds. trainer.py calls it.
//
// A layer's parameters are its weights [inputs, outputs], followed by its biases. The last layer is padded to
// LANES outputs. A model with one output has the squared error as its loss, and any other the cross-entropy.
#include <algorithm>
#include <cmath>
#include <cstdint>
#include <cstring>
#include <numeric>
#include <vector>
#ifdef __SSE__
#include <xmmintrin.h>
#endif

#define FOR(i, n) for (int i = 0; i < (n); i++)

constexpr int LANES = 16;
constexpr int BATCH = LANES;
constexpr int HIDDEN = 2 * LANES;
constexpr int MAX_INPUTS = 64;
constexpr int MAX_CLIENTS = 100;
constexpr int MAX_PARAMETERS = (MAX_INPUTS + 1) * HIDDEN + (HIDDEN + 1) * LANES;

typedef float Floats __attribute__((vector_size(4 * LANES), aligned(4)));
typedef int Ints __attribute__((vector_size(4 * LANES), aligned(4)));

// Products use vectors that fit into a register, since wider ones are many times slower.
#ifdef __AVX512F__
constexpr int WIDTH = 16;
#else
constexpr int WIDTH = 8;
#endif
typedef float Register __attribute__((vector_size(4 * WIDTH), aligned(4)));

enum Method { FEDAVG, FEDPROX, SCAFFOLD, FEDADAM, FEDAVGM };
struct Setup { int inputs, outputs, has_hidden, clients, cohort, rounds, steps, method, evaluated, seed; };
struct Settings { float lr, mu, server_lr, momentum; };
struct Metrics { double loss, error_rate; };

// Computes c[m, N LANES] += a[m, k] b[k, N LANES], where m is a multiple of 4.
template <int N>
static void add_product(float *c, const float *a, int row_stride, int column_stride, const float *b, int m, int k) {
    constexpr int ROW = N * LANES / WIDTH, COLUMNS = std::min(ROW, 2);
    for (int i = 0; i < m; i += 4) for (int left = 0; left < ROW; left += COLUMNS) {
        Register sum[4][COLUMNS];
        FOR(r, 4) FOR(n, COLUMNS) sum[r][n] = ((Register *)c)[(i + r) * ROW + left + n];
        FOR(j, k) FOR(r, 4) FOR(n, COLUMNS)
            sum[r][n] += a[(i + r) * row_stride + j * column_stride] * ((Register *)b)[j * ROW + left + n];
        FOR(r, 4) FOR(n, COLUMNS) ((Register *)c)[(i + r) * ROW + left + n] = sum[r][n];
    }
}

// Returns exp(x) for x <= 0, as a power of two times a Taylor polynomial.
static inline Floats exponential(Floats x) {
    x = x < -60.f ? -60.f : x;
    Ints n = __builtin_convertvector(x * 1.44269504f - 0.5f, Ints);
    Floats r = x - __builtin_convertvector(n, Floats) * 0.69314718f;
    Floats series = 1 + r * (1 + r * (.5f + r * (1.f / 6 + r * (1.f / 24 + r * (1.f / 120 + r / 720)))));
    return (Floats)((n + 127) << 23) * series;
}

struct Random {
    uint64_t state;

    // Moves a random one of the first `size` entries to the front.
    void draw_first(int *entries, int size) {
        state = state * 6364136223846793005ull + 1442695040888963407ull;
        std::swap(entries[0], entries[(state >> 32) * size >> 32]);
    }
};

// The activations of one batch.
struct Network {
    int inputs, outputs, has_hidden;
    const float *all_x, *all_y;
    alignas(64) float x[BATCH * MAX_INPUTS], y[BATCH], hidden[BATCH * HIDDEN], out[BATCH * LANES];
    alignas(64) float hidden_step[BATCH * HIDDEN], transposed_head[LANES * HIDDEN];
    alignas(64) Floats logits[LANES], exponentials[LANES], largest, total;  // each example has a lane

    float *features() { return has_hidden ? hidden : x; }
    int width() { return has_hidden ? HIDDEN : inputs; }
    int head() { return has_hidden ? (inputs + 1) * HIDDEN : 0; }
    int head_bias() { return head() + width() * LANES; }

    void forward(const float *w, const int *examples, int size) {
        FOR(i, BATCH) {
            int example = examples[i < size ? i : 0];
            memcpy(x + i * inputs, all_x + example * inputs, sizeof(float) * inputs);
            y[i] = all_y[example];
        }
        if (has_hidden) {
            FOR(i, BATCH) memcpy(hidden + i * HIDDEN, w + inputs * HIDDEN, sizeof(float) * HIDDEN);
            add_product<2>(hidden, x, inputs, 1, w, BATCH, inputs);
            FOR(i, BATCH * HIDDEN) hidden[i] = hidden[i] < 0 ? 0 : hidden[i];
        }
        FOR(i, BATCH) memcpy(out + i * LANES, w + head_bias(), sizeof(Floats));
        add_product<1>(out, features(), width(), 1, w + head(), BATCH, width());
        FOR(o, outputs) FOR(i, BATCH) ((float *)logits)[o * BATCH + i] = out[i * LANES + o];
        largest = logits[0];
        FOR(o, outputs) largest = logits[o] > largest ? logits[o] : largest;
        total = Floats{};
        FOR(o, outputs) {
            exponentials[o] = exponential(logits[o] - largest);
            total += exponentials[o];
        }
    }

    // Leaves the gradients of both layers' outputs, times -lr, in `out` and `hidden_step`.
    void backward(const float *w, int size, float lr) {
        memset(out, 0, sizeof out);
        Floats labels = *(Floats *)y;
        FOR(o, outputs) {
            Floats one_hot = labels == (float)o ? Floats{} + 1 : Floats{};
            Floats step = (outputs == 1 ? logits[0] - labels : exponentials[o] / total - one_hot) * (-lr / size);
            FOR(i, size) out[i * LANES + o] = step[i];
        }
        if (!has_hidden) return;
        FOR(o, outputs) FOR(j, HIDDEN) transposed_head[o * HIDDEN + j] = w[head() + j * LANES + o];
        memset(hidden_step, 0, sizeof hidden_step);
        add_product<2>(hidden_step, out, LANES, 1, transposed_head, BATCH, outputs);
        FOR(i, BATCH * HIDDEN) hidden_step[i] = hidden[i] > 0 ? hidden_step[i] : 0;
    }

    void apply_step(float *w) {
        add_product<1>(w + head(), features(), 1, width(), out, width(), BATCH);
        FOR(i, BATCH) *(Floats *)(w + head_bias()) += ((Floats *)out)[i];
        if (!has_hidden) return;
        add_product<2>(w, x, 1, inputs, hidden_step, inputs, BATCH);
        FOR(i, BATCH) FOR(n, 2) ((Floats *)(w + inputs * HIDDEN))[n] += ((Floats *)hidden_step)[2 * i + n];
    }

    Metrics evaluate(const float *w, const int *examples, int count) {
        Metrics sum{};
        for (int first = 0; first < count; first += BATCH) {
            int size = std::min(BATCH, count - first);
            forward(w, examples + first, size);
            FOR(i, size) {
                float z = logits[outputs == 1 ? 0 : int(y[i])][i];
                sum.loss += outputs == 1 ? .5f * (z - y[i]) * (z - y[i]) : std::log(total[i]) + (largest[i] - z);
                sum.error_rate += z != largest[i];
            }
        }
        return {sum.loss / count, sum.error_rate / count};
    }
};

struct Federation {
    Setup setup;
    Settings settings;
    Random random;
    Network network;
    int parameters;
    alignas(64) float model[MAX_PARAMETERS], local[MAX_PARAMETERS], update[MAX_PARAMETERS];
    alignas(64) float velocity[MAX_PARAMETERS], second_moment[MAX_PARAMETERS];
    alignas(64) float control[MAX_PARAMETERS], control_update[MAX_PARAMETERS];
    alignas(64) float client_controls[MAX_CLIENTS][MAX_PARAMETERS];

    void reset(const float *initial) {
        parameters = network.head_bias() + LANES;
        random.state = (setup.seed + 1) * 0x9E3779B97F4A7C15ull;
        std::copy_n(initial, parameters, model);
        std::fill_n(velocity, parameters, 0.f);
        std::fill_n(second_moment, parameters, 1e-6f);
        std::fill_n(control, parameters, 0.f);
        if (setup.method == SCAFFOLD) FOR(c, setup.clients) std::fill_n(client_controls[c], parameters, 0.f);
    }

    void train_client(int client, int *examples, int count) {
        float lr = settings.lr;
        float *own_control = client_controls[client];
        std::copy_n(model, parameters, local);
        int used = 0;
        FOR(step, setup.steps) {
            int size = std::min(BATCH, count - used);
            FOR(i, size) random.draw_first(examples + used + i, count - used - i);
            network.forward(local, examples + used, size);
            network.backward(local, size, lr);
            if (setup.method == FEDPROX) FOR(p, parameters) local[p] -= lr * settings.mu * (local[p] - model[p]);
            if (setup.method == SCAFFOLD) FOR(p, parameters) local[p] -= lr * (control[p] - own_control[p]);
            network.apply_step(local);
            used = (used + size) % count;
        }
        if (setup.method != SCAFFOLD) return;
        float to_gradient = 1 / (setup.steps * lr);
        FOR(p, parameters) {
            float change = -control[p] - (local[p] - model[p]) * to_gradient;
            own_control[p] += change;
            control_update[p] += change;
        }
    }

    void step_server() {
        if (setup.method == FEDADAM) FOR(p, parameters) {
            velocity[p] = .9f * velocity[p] + .1f * update[p];
            second_moment[p] = .99f * second_moment[p] + .01f * update[p] * update[p];
            model[p] += settings.server_lr * velocity[p] / (std::sqrt(second_moment[p]) + 1e-3f);
        } else FOR(p, parameters) {
            velocity[p] = settings.momentum * velocity[p] + update[p];
            model[p] += settings.server_lr * velocity[p];
            control[p] += control_update[p] / setup.clients;
        }
    }

    void run_round(int *clients, int *examples, const int *starts) {
        float total_weight = 0;
        std::fill_n(update, parameters, 0.f);
        std::fill_n(control_update, parameters, 0.f);
        FOR(k, setup.cohort) {
            random.draw_first(clients + k, setup.clients - k);
            int client = clients[k];
            int count = starts[client + 1] - starts[client];
            train_client(client, examples + starts[client], count);
            float weight = setup.method == SCAFFOLD ? 1 : count;
            total_weight += weight;
            FOR(p, parameters) update[p] += weight * (local[p] - model[p]);
        }
        FOR(p, parameters) update[p] /= total_weight;
        step_server();
    }
};

// Client c trains on examples[starts[c]] up to examples[starts[c + 1]], which are rows of x and y.
extern "C" void train(const Setup *setup, const Settings *settings, const float *x, const float *y, const int *examples,
                      const int *starts, const int *evaluated, const float *initial, Metrics *result) {
#ifdef __SSE__
    unsigned flags = _mm_getcsr();
    _mm_setcsr(flags | 0x8040);  // flush denormal numbers to zero, since they are slow
#endif
    static Federation federation;
    federation.setup = *setup;
    federation.settings = *settings;
    federation.network.inputs = setup->inputs;
    federation.network.outputs = setup->outputs;
    federation.network.has_hidden = setup->has_hidden;
    federation.network.all_x = x;
    federation.network.all_y = y;
    federation.reset(initial);
    std::vector<int> shuffled(examples, examples + starts[setup->clients]);
    std::vector<int> clients(setup->clients);
    std::iota(clients.begin(), clients.end(), 0);
    FOR(round, setup->rounds) federation.run_round(clients.data(), shuffled.data(), starts);
    *result = federation.network.evaluate(federation.model, evaluated, setup->evaluated);
#ifdef __SSE__
    _mm_setcsr(flags);
#endif
}
