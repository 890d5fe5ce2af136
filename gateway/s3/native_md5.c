/* MD5 (RFC 1321) that shares one core with SHA-256. See decision 0074.
 *
 * Each step of MD5 needs the result of the previous step, so a single MD5 leaves most of a core's
 * execution units idle. If the CPU has the x86 SHA extensions, the same loop uses them to compute
 * the body's SHA-256 (FIPS 180-4).
 *
 * The module is optional. native_md5.pyi describes its interface.
 */

#define Py_LIMITED_API 0x030f0000
#include <Python.h>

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
        size_t taken;

        if (held == 0 && size >= BLOCK_BYTES) {
            taken = size - size % BLOCK_BYTES;
            kernel(hash->words, data, taken / BLOCK_BYTES);
        } else {
            taken = Py_MIN(size, BLOCK_BYTES - held);
            memcpy(hash->tail + held, data, taken);
            if (held + taken == BLOCK_BYTES)
                kernel(hash->words, hash->tail, 1);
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
    pad(&hash, md5_blocks, hash.size_bytes * 8);
    memcpy(digest, hash.words, MD5_BYTES);
}

static void write_sha256_digest(Hash hash, char *digest)
{
    pad(&hash, sha256_blocks, __builtin_bswap64(hash.size_bytes * 8));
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

/* Adds bytes to both hashes, in one loop where possible. This does not need the GIL. */
static void absorb_both(Hash *md5, Hash *sha256, const uint8_t *data, size_t size)
{
    while (size) {
        const size_t held = md5->size_bytes % BLOCK_BYTES;
        /* After a chunk of an odd size, the blocks of the two hashes begin at different bytes. */
        const bool is_in_step = sha256->size_bytes % BLOCK_BYTES == held;
        size_t taken;

        if (is_in_step && held == 0 && size >= BLOCK_BYTES) {
            taken = size - size % BLOCK_BYTES;
            both_blocks(md5->words, sha256->words, data, taken / BLOCK_BYTES);
            md5->size_bytes += taken;
            sha256->size_bytes += taken;
        } else {
            taken = is_in_step ? Py_MIN(size, BLOCK_BYTES - held) : size;
            absorb(md5, md5_blocks, data, taken);
            absorb(sha256, sha256_blocks, data, taken);
        }
        data += taken;
        size -= taken;
    }
}

/* Hashes a buffer. At each offset in `ends`, which ends with 0, SHA-256 restarts after its digest
 * is appended to `digests`. This does not need the GIL. */
static void hash_buffer(Hasher *self, const Py_buffer *buffer, const Py_ssize_t *ends,
                        char *digests)
{
    const uint8_t *data = buffer->buf;
    Py_ssize_t start = 0;

    if (!self->has_sha256) {
        absorb(&self->md5, md5_blocks, data, buffer->len);
        return;
    }
    for (; *ends; start = *ends++, digests += SHA256_BYTES) {
        absorb_both(&self->md5, &self->sha256, data + start, *ends - start);
        write_sha256_digest(self->sha256, digests);
        self->sha256 = SHA256_START;
    }
    absorb_both(&self->md5, &self->sha256, data + start, buffer->len - start);
}

/* The Python interface */

static PyObject *hasher_new(PyTypeObject *type, PyObject *args, PyObject *keywords)
{
    static char *names[] = {"sha256", nullptr};
    int has_sha256;

    if (!PyArg_ParseTupleAndKeywords(args, keywords, "p", names, &has_sha256))
        return nullptr;
    if (has_sha256 && !sha256_blocks)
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

/* Copies `count` offsets from a tuple to `ends`. Returns false after raising. */
static bool parse_chunk_ends(PyObject *offsets, Py_ssize_t count, Py_ssize_t size, Py_ssize_t *ends)
{
    for (Py_ssize_t i = 0, previous = 0; i < count; previous = ends[i++]) {
        ends[i] = PyLong_AsSsize_t(PyTuple_GetItem(offsets, i));
        if (ends[i] <= previous || ends[i] > size) {
            if (!PyErr_Occurred())
                PyErr_SetString(PyExc_ValueError, "chunk ends must ascend within the buffer");
            return false;
        }
    }
    return true;
}

static PyObject *hasher_update(Hasher *self, PyObject *args)
{
    Py_buffer buffer;
    PyObject *offsets = nullptr;

    if (!PyArg_ParseTuple(args, "y*|O!", &buffer, &PyTuple_Type, &offsets))
        return nullptr;
    const Py_ssize_t count = offsets ? PyTuple_Size(offsets) : 0;
    Py_ssize_t *ends = PyMem_Calloc(count + 1, sizeof *ends);
    PyObject *digests = ends ? PyBytes_FromStringAndSize(nullptr, count * SHA256_BYTES)
                             : PyErr_NoMemory();

    if (digests && parse_chunk_ends(offsets, count, buffer.len, ends)
        && require_usable(self, count > 0)) {
        char *target = PyBytes_AsString(digests);

        self->is_updating = true;
        PyThreadState *thread = buffer.len >= RELEASE_GIL_BYTES_MIN ? PyEval_SaveThread() : nullptr;
        hash_buffer(self, &buffer, ends, target);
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
        return nullptr;
    write_md5_digest(self->md5, digest);
    return PyBytes_FromStringAndSize(digest, sizeof digest);
}

static PyObject *hasher_sha256_digest(Hasher *self, PyObject *Py_UNUSED(args))
{
    char digest[SHA256_BYTES];

    if (!require_usable(self, true))
        return nullptr;
    write_sha256_digest(self->sha256, digest);
    return PyBytes_FromStringAndSize(digest, sizeof digest);
}

static PyMethodDef hasher_methods[] = {
    {"update", (PyCFunction)hasher_update, METH_VARARGS, nullptr},
    {"digest", (PyCFunction)hasher_digest, METH_NOARGS, nullptr},
    {"sha256_digest", (PyCFunction)hasher_sha256_digest, METH_NOARGS, nullptr},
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
static PyModuleDef module_definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "gateway.s3.native_md5",
    .m_size = -1,
};

PyMODINIT_FUNC PyInit_native_md5(void)
{
    select_sha256_kernels();
    PyObject *module = PyModule_Create(&module_definition);
    PyTypeObject *hasher_type = module ? (PyTypeObject *)PyType_FromSpec(&hasher_spec) : nullptr;
    if (!hasher_type || PyModule_AddType(module, hasher_type)
        || PyModule_AddObjectRef(module, "HAS_SHA256", sha256_blocks ? Py_True : Py_False))
        Py_CLEAR(module);
    Py_XDECREF((PyObject *)hasher_type);
    return module;
}
