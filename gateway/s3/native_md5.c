/* MD5 (RFC 1321) that shares one core with other hashing. See decision 0074.
 *
 * Each step of MD5 needs the result of the previous step, so a single MD5 leaves most of a core's
 * execution units idle. This module fills them in two ways:
 *
 * - If the CPU has the x86 SHA extensions, the same loop computes the body's SHA-256 (FIPS 180-4).
 * - `update_pair` hashes the buffers of two bodies in one loop.
 *
 * The module is optional. native_md5.pyi describes its interface.
 */

#define Py_LIMITED_API 0x030b0000
#include <Python.h>

#include <stdbool.h>

#include "native_md5_kernels.h"

#define MD5_BYTES 16
#define SHA256_BYTES 32
/* Smaller buffers are hashed in less time than it takes to release and reacquire the GIL. */
#define RELEASE_GIL_BYTES_MIN (16 << 10)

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

static PyTypeObject *hasher_type;

/* A buffer that is being added to a hasher. */
typedef struct {
    Hasher *hasher;
    Py_buffer buffer;
    PyObject *offsets;          /* the tuple of chunk ends, or NULL */
    PyObject *digests;          /* the bytes that receive the digests of the chunks */
    const uint8_t **chunk_ends; /* the addresses at which SHA-256 restarts, followed by NULL */
    const uint8_t *end;
    /* The progress: */
    Lane lane;
    size_t blocks; /* whole blocks at lane.data that a kernel can hash; 0 when the job is done */
    const uint8_t **next_end;
    char *next_digest;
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
        const uint8_t *stop = *job->next_end ? *job->next_end : job->end;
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
        if (!*job->next_end) {
            job->blocks = 0;
            return;
        }
        write_sha256_digest(*sha256, job->next_digest);
        *sha256 = SHA256_START;
        job->next_digest += SHA256_BYTES;
        job->next_end++;
    }
}

/* Hashes one or two buffers to their ends. This does not need the GIL. */
static void run_jobs(Job *jobs, int count)
{
    const bool has_sha256 = jobs[0].hasher->has_sha256;

    for (int i = 0; i < count; i++)
        advance(&jobs[i], 0);
    while (count == 2 && jobs[0].blocks && jobs[1].blocks) {
        const size_t blocks = Py_MIN(jobs[0].blocks, jobs[1].blocks);

        (has_sha256 ? both_two : md5_two)(&jobs[0].lane, &jobs[1].lane, blocks);
        advance(&jobs[0], blocks);
        advance(&jobs[1], blocks);
    }
    for (Job *job = jobs; job < jobs + count; job++) {
        while (job->blocks) {
            (has_sha256 ? both_one : md5_one)(&job->lane, &job->lane, job->blocks);
            advance(job, job->blocks);
        }
    }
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

/* Completes a job whose hasher, buffer and offsets are set. Returns false after raising. */
static bool prepare_job(Job *job)
{
    const Py_ssize_t count = job->offsets ? PyTuple_Size(job->offsets) : 0;
    const uint8_t *data = job->buffer.buf;

    job->next_end = job->chunk_ends = PyMem_Calloc(count + 1, sizeof *job->chunk_ends);
    job->digests = job->chunk_ends ? PyBytes_FromStringAndSize(NULL, count * SHA256_BYTES)
                                   : PyErr_NoMemory();
    if (!job->digests)
        return false;
    for (Py_ssize_t i = 0, previous = 0; i < count; i++) {
        const Py_ssize_t offset = PyLong_AsSsize_t(PyTuple_GetItem(job->offsets, i));

        if (offset <= previous || offset > job->buffer.len) {
            if (!PyErr_Occurred())
                PyErr_SetString(PyExc_ValueError, "chunk ends must ascend within the buffer");
            return false;
        }
        job->chunk_ends[i] = data + offset;
        previous = offset;
    }
    job->lane = (Lane){job->hasher->md5.words, job->hasher->sha256.words, data};
    job->end = data + job->buffer.len;
    job->next_digest = PyBytes_AsString(job->digests);
    return require_usable(job->hasher, count > 0);
}

static void release_job(Job *job)
{
    Py_XDECREF(job->digests);
    PyMem_Free(job->chunk_ends);
    PyBuffer_Release(&job->buffer);
}

/* Runs prepared jobs, without the GIL unless they are small. */
static void update_hashers(Job *jobs, int count)
{
    Job *first = &jobs[0], *last = &jobs[count - 1];
    const bool is_large = Py_MAX(first->buffer.len, last->buffer.len) >= RELEASE_GIL_BYTES_MIN;

    first->hasher->is_updating = last->hasher->is_updating = true;
    PyThreadState *thread = is_large ? PyEval_SaveThread() : NULL;
    run_jobs(jobs, count);
    if (thread)
        PyEval_RestoreThread(thread);
    first->hasher->is_updating = last->hasher->is_updating = false;
}

static PyObject *hasher_update(Hasher *self, PyObject *args)
{
    Job job = {.hasher = self};
    PyObject *result = NULL;

    if (!PyArg_ParseTuple(args, "y*|O!", &job.buffer, &PyTuple_Type, &job.offsets))
        return NULL;
    if (prepare_job(&job)) {
        update_hashers(&job, 1);
        result = Py_NewRef(job.digests);
    }
    release_job(&job);
    return result;
}

static PyObject *update_pair(PyObject *Py_UNUSED(module), PyObject *args)
{
    Job jobs[2] = {{0}, {0}}, *x = &jobs[0], *y = &jobs[1];
    PyObject *result = NULL;

    if (!PyArg_ParseTuple(args, "O!y*O!O!y*O!",
                          hasher_type, &x->hasher, &x->buffer, &PyTuple_Type, &x->offsets,
                          hasher_type, &y->hasher, &y->buffer, &PyTuple_Type, &y->offsets))
        return NULL;
    if (x->hasher == y->hasher || x->hasher->has_sha256 != y->hasher->has_sha256) {
        PyErr_SetString(PyExc_ValueError, "a pair needs two hashers of the same kind");
    } else if (prepare_job(x) && prepare_job(y)) {
        update_hashers(jobs, 2);
        result = PyTuple_Pack(2, x->digests, y->digests);
    }
    release_job(x);
    release_job(y);
    return result;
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
    {"update_pair", update_pair, METH_VARARGS, NULL},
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
    PyObject *module = PyModule_Create(&module_definition);
    hasher_type = module ? (PyTypeObject *)PyType_FromSpec(&hasher_spec) : NULL;
    if (!hasher_type || PyModule_AddType(module, hasher_type)
        || PyModule_AddObjectRef(module, "HAS_SHA256", sha256_one ? Py_True : Py_False))
        Py_CLEAR(module);
    return module;
}
