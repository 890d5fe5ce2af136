/* MD5 (RFC 1321) that shares one core with other hashing. See decision 0074.
 *
 * Each step of MD5 needs the result of the previous step, so a single MD5 leaves most of a core's
 * execution units idle. This module fills them in two ways:
 *
 * - If the CPU has the x86 SHA extensions, the same loop computes the body's SHA-256 (FIPS 180-4).
 * - If two threads hash large buffers at the same time, one of them hashes both buffers in one
 *   loop while the other sleeps.
 *
 * The module is optional. native_md5.pyi describes its interface.
 */

#define Py_LIMITED_API 0x030b0000
#include <Python.h>

#include <pthread.h>
#include <stdbool.h>

#include "native_md5_kernels.h"

#define MD5_BYTES 16
#define SHA256_BYTES 32
/* Smaller buffers are hashed in less time than it takes to release and reacquire the GIL. */
#define RELEASE_GIL_BYTES_MIN (16 << 10)
/* The event loop hashes buffers up to this size itself, and must never sleep for another thread. */
#define UNPAIRED_BYTES_MAX (256 << 10)
/* A thread that hashes alone looks for a second buffer after this many blocks (about 50 us). */
#define SLICE_BLOCKS 512

/* Buffers of any length */

static void absorb(Hash *hash, Kernel *kernel, const uint8_t *data, size_t size)
{
    while (size) {
        const size_t held = hash->size_bytes % BLOCK_BYTES;
        Lane lane = {hash->words, hash->words, data};
        size_t taken;

        if (held == 0 && size >= BLOCK_BYTES) {
            taken = size - size % BLOCK_BYTES;
            kernel(&lane, &lane, taken / BLOCK_BYTES);
        } else {
            taken = Py_MIN(size, BLOCK_BYTES - held);
            memcpy(hash->tail + held, data, taken);
            lane.data = hash->tail;
            if (held + taken == BLOCK_BYTES)
                kernel(&lane, &lane, 1);
        }
        hash->size_bytes += taken;
        data += taken;
        size -= taken;
    }
}

/* Ends a hash. `size_field` is its size in bits, in the byte order of the algorithm. */
static void pad(Hash *hash, Kernel *kernel, uint64_t size_field)
{
    static const uint8_t padding[BLOCK_BYTES] = {0x80};

    absorb(hash, kernel, padding, 1 + (55 - hash->size_bytes) % BLOCK_BYTES);
    absorb(hash, kernel, (const uint8_t *)&size_field, sizeof size_field);
}

static void write_md5_digest(Hash hash, char *digest)
{
    pad(&hash, md5_one, hash.size_bytes * 8);
    memcpy(digest, hash.words, MD5_BYTES);
}

static void write_sha256_digest(Hash hash, char *digest)
{
    pad(&hash, sha256_one, __builtin_bswap64(hash.size_bytes * 8));
    for (int i = 0; i < 8; i++)
        hash.words[i] = __builtin_bswap32(hash.words[i]);
    memcpy(digest, hash.words, SHA256_BYTES);
}

typedef struct {
    PyObject_HEAD
    Hash md5, sha256;
    bool has_sha256;
    bool is_updating; /* protected by the GIL */
} Hasher;

/* One call of Hasher.update. */
typedef struct Job {
    Hasher *hasher;
    Lane lane;
    size_t blocks; /* whole blocks at lane.data that a kernel can hash; 0 when the job is done */
    const uint8_t *end;
    const uint8_t **chunk_ends; /* where the SHA-256 restarts; terminated by NULL */
    char *chunk_digests;
    /* Protected by pairing_lock: */
    struct Job *guest;
    bool is_guest;
    pthread_cond_t released;
} Job;

/* Counts `blocks` as hashed, and then hashes whatever precedes the next run of whole blocks. */
static void advance(Job *job, size_t blocks)
{
    Hash *md5 = &job->hasher->md5, *sha256 = &job->hasher->sha256;
    const bool has_sha256 = job->hasher->has_sha256;

    job->lane.data += blocks * BLOCK_BYTES;
    md5->size_bytes += blocks * BLOCK_BYTES;
    sha256->size_bytes += blocks * BLOCK_BYTES;
    for (;;) {
        const uint8_t *stop = *job->chunk_ends ? *job->chunk_ends : job->end;
        const size_t held = md5->size_bytes % BLOCK_BYTES;
        size_t size = stop - job->lane.data;

        /* After a chunk of an odd size, the blocks of the two hashes begin at different bytes. */
        if (!has_sha256 || sha256->size_bytes % BLOCK_BYTES == held) {
            if (held == 0 && size >= BLOCK_BYTES) {
                job->blocks = size / BLOCK_BYTES;
                return;
            }
            size = Py_MIN(size, BLOCK_BYTES - held);
        }
        absorb(md5, md5_one, job->lane.data, size);
        if (has_sha256)
            absorb(sha256, sha256_one, job->lane.data, size);
        job->lane.data += size;
        if (job->lane.data < stop)
            continue;
        if (!*job->chunk_ends) {
            job->blocks = 0;
            return;
        }
        write_sha256_digest(*sha256, job->chunk_digests);
        *sha256 = SHA256_START;
        job->chunk_digests += SHA256_BYTES;
        job->chunk_ends++;
    }
}

static void hash_slice(Job *job)
{
    const size_t blocks = Py_MIN(job->blocks, SLICE_BLOCKS);

    (job->hasher->has_sha256 ? both_one : md5_one)(&job->lane, &job->lane, blocks);
    advance(job, blocks);
}

static void hash_until_one_is_done(Job *job, Job *guest)
{
    while (job->blocks && guest->blocks) {
        const size_t blocks = Py_MIN(job->blocks, guest->blocks);

        (job->hasher->has_sha256 ? both_two : md5_two)(&job->lane, &guest->lane, blocks);
        advance(job, blocks);
        advance(guest, blocks);
    }
}

/* Pairing of threads */

static pthread_mutex_t pairing_lock = PTHREAD_MUTEX_INITIALIZER;
/* The job that is being hashed alone and accepts a guest, without and with SHA-256. */
static Job *hosts[2];
static uint64_t paired_jobs;

/* Hashes a job alone until it is done or a guest arrives, and then together with that guest. */
static void act_as_host(Job *job, Job **host)
{
    *host = job;
    while (job->blocks && !job->guest) {
        pthread_mutex_unlock(&pairing_lock);
        hash_slice(job);
        pthread_mutex_lock(&pairing_lock);
    }
    Job *guest = job->guest;
    if (!guest) {
        *host = NULL;
        return;
    }
    pthread_mutex_unlock(&pairing_lock);
    hash_until_one_is_done(job, guest);
    pthread_mutex_lock(&pairing_lock);
    job->guest = NULL;
    guest->is_guest = false;
    pthread_cond_signal(&guest->released);
}

/* Sleeps while the host hashes this job, which may be unfinished afterwards. */
static void act_as_guest(Job *job, Job **host)
{
    (*host)->guest = job;
    *host = NULL;
    job->is_guest = true;
    paired_jobs++;
    while (job->is_guest)
        pthread_cond_wait(&job->released, &pairing_lock);
}

static void run_job(Job *job)
{
    const bool is_large = job->end - job->lane.data > UNPAIRED_BYTES_MAX;
    Job **host = &hosts[job->hasher->has_sha256];

    advance(job, 0);
    if (!is_large) {
        while (job->blocks)
            hash_slice(job);
        return;
    }
    pthread_mutex_lock(&pairing_lock);
    while (job->blocks)
        (*host ? act_as_guest : act_as_host)(job, host);
    pthread_mutex_unlock(&pairing_lock);
    pthread_cond_destroy(&job->released);
}

/* The threads that were hashing do not exist in a forked process. */
static void reset_pairing(void)
{
    pairing_lock = (pthread_mutex_t)PTHREAD_MUTEX_INITIALIZER;
    hosts[0] = hosts[1] = NULL;
}

/* The Python interface */

static PyObject *hasher_new(PyTypeObject *type, PyObject *args, PyObject *keywords)
{
    static char *names[] = {"sha256", NULL};
    int has_sha256;

    if (!PyArg_ParseTupleAndKeywords(args, keywords, "p", names, &has_sha256))
        return NULL;
    if (has_sha256 && !sha256_one)
        return PyErr_Format(PyExc_ValueError, "this CPU has no SHA extensions");
    Hasher *self = (Hasher *)PyType_GenericAlloc(type, 0);
    if (self) {
        self->md5 = MD5_START;
        self->sha256 = SHA256_START;
        self->has_sha256 = has_sha256;
    }
    return (PyObject *)self;
}

static bool require_usable(const Hasher *self, bool needs_sha256)
{
    if (self->is_updating)
        PyErr_SetString(PyExc_RuntimeError, "another thread is updating this hasher");
    else if (needs_sha256 && !self->has_sha256)
        PyErr_SetString(PyExc_ValueError, "this hasher does not compute SHA-256");
    else
        return true;
    return false;
}

/* Converts offsets in a buffer to addresses. Returns false and raises if an offset is invalid. */
static bool locate_chunk_ends(PyObject *offsets, Py_ssize_t count, const Py_buffer *buffer,
                              const uint8_t **ends)
{
    for (Py_ssize_t i = 0, previous = 0; i < count; i++) {
        const Py_ssize_t offset = PyLong_AsSsize_t(PyTuple_GetItem(offsets, i));

        if (offset <= previous || offset > buffer->len) {
            if (!PyErr_Occurred())
                PyErr_SetString(PyExc_ValueError, "chunk ends must ascend within the buffer");
            return false;
        }
        ends[i] = (const uint8_t *)buffer->buf + offset;
        previous = offset;
    }
    return true;
}

static PyObject *hasher_update(Hasher *self, PyObject *args)
{
    Py_buffer buffer;
    PyObject *offsets = NULL;

    if (!PyArg_ParseTuple(args, "y*|O!", &buffer, &PyTuple_Type, &offsets))
        return NULL;
    const Py_ssize_t count = offsets ? PyTuple_Size(offsets) : 0;
    const uint8_t **ends = PyMem_Calloc(count + 1, sizeof *ends);
    PyObject *digests =
        ends ? PyBytes_FromStringAndSize(NULL, count * SHA256_BYTES) : PyErr_NoMemory();

    if (digests && locate_chunk_ends(offsets, count, &buffer, ends)
        && require_usable(self, count > 0)) {
        Job job = {
            .hasher = self,
            .lane = {self->md5.words, self->sha256.words, buffer.buf},
            .end = (const uint8_t *)buffer.buf + buffer.len,
            .chunk_ends = ends,
            .chunk_digests = PyBytes_AsString(digests),
            .released = PTHREAD_COND_INITIALIZER,
        };
        self->is_updating = true;
        PyThreadState *thread = buffer.len >= RELEASE_GIL_BYTES_MIN ? PyEval_SaveThread() : NULL;
        run_job(&job);
        if (thread)
            PyEval_RestoreThread(thread);
        self->is_updating = false;
    } else {
        Py_CLEAR(digests);
    }
    PyMem_Free(ends);
    PyBuffer_Release(&buffer);
    return digests;
}

static PyObject *hasher_digest(Hasher *self, PyObject *Py_UNUSED(args))
{
    char digest[MD5_BYTES];

    if (!require_usable(self, false))
        return NULL;
    write_md5_digest(self->md5, digest);
    return PyBytes_FromStringAndSize(digest, sizeof digest);
}

static PyObject *hasher_sha256_digest(Hasher *self, PyObject *Py_UNUSED(args))
{
    char digest[SHA256_BYTES];

    if (!require_usable(self, true))
        return NULL;
    write_sha256_digest(self->sha256, digest);
    return PyBytes_FromStringAndSize(digest, sizeof digest);
}

static PyObject *count_pairings(PyObject *Py_UNUSED(module), PyObject *Py_UNUSED(args))
{
    pthread_mutex_lock(&pairing_lock);
    const uint64_t count = paired_jobs;
    pthread_mutex_unlock(&pairing_lock);
    return PyLong_FromUnsignedLongLong(count);
}

static PyMethodDef hasher_methods[] = {
    {"update", (PyCFunction)hasher_update, METH_VARARGS, NULL},
    {"digest", (PyCFunction)hasher_digest, METH_NOARGS, NULL},
    {"sha256_digest", (PyCFunction)hasher_sha256_digest, METH_NOARGS, NULL},
    {0},
};
static PyType_Slot hasher_slots[] = {
    {Py_tp_new, hasher_new},
    {Py_tp_methods, hasher_methods},
    {0},
};
static PyType_Spec hasher_spec = {
    .name = "gateway.s3.native_md5.Hasher",
    .basicsize = sizeof(Hasher),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = hasher_slots,
};
static PyMethodDef module_methods[] = {
    {"count_pairings", count_pairings, METH_NOARGS, NULL},
    {0},
};
static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "gateway.s3.native_md5",
    .m_size = -1,
    .m_methods = module_methods,
};

PyMODINIT_FUNC PyInit_native_md5(void)
{
    select_sha256_kernels();
    if (pthread_atfork(NULL, NULL, reset_pairing))
        return PyErr_NoMemory();
    PyObject *module = PyModule_Create(&module_definition);
    PyObject *type = module ? PyType_FromSpec(&hasher_spec) : NULL;

    if (!type || PyModule_AddObjectRef(module, "Hasher", type)
        || PyModule_AddObjectRef(module, "HAS_SHA256", sha256_one ? Py_True : Py_False))
        Py_CLEAR(module);
    Py_XDECREF(type);
    return module;
}
