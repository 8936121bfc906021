/* Counting equal records. */

#include "loops.h"

enum { TEXT, INT, BOOL, FLOAT, TUPLE, OTHER };

static inline int
type_of(PyObject *part)
{
    if (PyUnicode_CheckExact(part) || PyBytes_CheckExact(part) || part == Py_None)
        return TEXT;
    if (PyLong_CheckExact(part))
        return INT;
    if (PyFloat_CheckExact(part))
        return PyFloat_AsDouble(part) == 0 ? OTHER : FLOAT; /* 0.0 == -0.0 */
    return PyBool_Check(part) ? BOOL : PyTuple_CheckExact(part) ? TUPLE : OTHER;
}

/* Which numbers a column has, if equal parts of it are the same; else -1. No code of a user's
   class runs when such parts are hashed and compared. */
static int
kind_of(PyObject **column, Py_ssize_t count)
{
    int types = 0, fields = 0;
    for (Py_ssize_t index = 0; index < count; index++) {
        PyObject *part = column[index];
        if (index > 0 && part == column[index - 1])
            continue;
        int type = type_of(part);
        types |= 1 << type;
        for (Py_ssize_t field = 0; type == TUPLE && field < Py_SIZE(part); field++)
            fields |= 1 << type_of(PyTuple_GetItem(part, field));
    }
    int in_tuples = types == 1 << TUPLE;
    switch ((in_tuples ? fields : types) & ~(1 << TEXT)) {
        case 0: return 2 * TEXT + in_tuples;
        case 1 << INT: return 2 * INT + in_tuples;
        case 1 << BOOL: return 2 * BOOL + in_tuples;
        case 1 << FLOAT: return 2 * FLOAT + in_tuples;
        default: return -1;
    }
}

#define KINDS (2 * TUPLE) /* of a column */

/* Short keys are also in their entry, where they are compared without a wait for memory. Their
   `form` tells the type and the size that `bits` stand for. */
enum { SHORT_BYTES_MAX = 16, LONG_FORM = 0, INT_FORM, STR_FORMS, BYTES_FORMS = 32 };

typedef struct {
    uint64_t bits[2];
    PyObject *key, *value;
    Py_ssize_t count;
    uint32_t hash;
    uint16_t kind, form;
} Entry;

/* `slots` is a hash table of positions in `entries`, where pairs stay in order. */
typedef struct {
    Entry *entries;
    uint32_t *slots;
    size_t used, size; /* of the slots, at least half are empty */
    uint64_t total;    /* no count is further from 0, if some were given */
} Table;

typedef struct {
    PyObject_HEAD
    Table table;
} Counts;

#define EMPTY UINT32_MAX
#define SLOTS_FIRST 1024
#define SLOTS_MAX ((size_t)1 << 32)

static int
grow(Table *table)
{
    size_t size = table->size == 0 ? SLOTS_FIRST : 2 * table->size;
    Entry *entries = NULL;
    uint32_t *slots = NULL;
    if (size <= SLOTS_MAX && size / 2 <= PY_SSIZE_T_MAX / sizeof(Entry))
        entries = PyMem_Realloc(table->entries, size / 2 * sizeof(Entry));
    if (entries != NULL) {
        table->entries = entries;
        slots = PyMem_Malloc(size * sizeof(uint32_t));
    }
    if (slots == NULL) {
        PyErr_NoMemory();
        return FAILED;
    }
    memset(slots, 0xff, size * sizeof(uint32_t));
    for (size_t index = 0; index < table->used; index++) {
        size_t slot = entries[index].hash & (size - 1);
        while (slots[slot] != EMPTY)
            slot = (slot + 1) & (size - 1);
        slots[slot] = (uint32_t)index;
    }
    PyMem_Free(table->slots);
    table->slots = slots;
    table->size = size;
    return DONE;
}

static inline int
same(PyObject *one, PyObject *other)
{
    if (one == other)
        return 1;
    if (PyUnicode_CheckExact(one) && PyUnicode_CheckExact(other))
        return PyUnicode_Compare(one, other) == 0;
    return PyObject_RichCompareBool(one, other, Py_EQ);
}

/* Numbers are their own hashes, and may differ in a few low or high bits only: those of the key
   and of the value must all reach the bits that choose a slot, and not make up for each other. */
static uint32_t
mixed(uint64_t key, uint64_t value)
{
    uint64_t bits = key * 0x9E3779B97F4A7C15u;
    bits = ((bits ^ bits >> 32) + value) * 0xFF51AFD7ED558CCDu;
    return (uint32_t)((bits ^ bits >> 32) * 0xC4CEB9FE1A85EC53u >> 32);
}

/* Both ends of a short text, which together cover all of it. */
static inline void
pack_text(Entry *entry, const unsigned char *data, Py_ssize_t size)
{
    if (size >= 8) {
        memcpy(entry->bits, data, 8);
        memcpy(entry->bits + 1, data + size - 8, 8);
    }
    else if (size >= 4) {
        uint32_t first, last;
        memcpy(&first, data, 4);
        memcpy(&last, data + size - 4, 4);
        entry->bits[0] = (uint64_t)last << 32 | first;
    }
    else if (size > 0)
        entry->bits[0] = data[0] | data[size / 2] << 8 | data[size - 1] << 16;
}

/* Fill `form` and `bits`; those of a long key are its hash. */
static inline int
pack_key(Entry *entry)
{
    PyObject *key = entry->key;
    int is_bytes = PyBytes_CheckExact(key);
    if (is_bytes || (PyUnicode_CheckExact(key) && PyUnicode_GetLength(key) <= SHORT_BYTES_MAX)) {
        const char *data;
        Py_ssize_t size;
        int outcome = borrow(key, &data, &size);
        if (outcome == FAILED)
            return FAILED;
        if (outcome == DONE && size <= SHORT_BYTES_MAX) {
            entry->form = (uint16_t)((is_bytes ? BYTES_FORMS : STR_FORMS) + size);
            pack_text(entry, (const unsigned char *)data, size);
            return DONE;
        }
    }
    else if (PyLong_CheckExact(key)) {
        int overflow;
        entry->bits[0] = (uint64_t)PyLong_AsLongLongAndOverflow(key, &overflow);
        if (!overflow) {
            entry->form = INT_FORM;
            return DONE;
        }
    }
    Py_hash_t hash = PyObject_Hash(key);
    entry->bits[0] = (uint64_t)hash;
    return hash == -1 ? FAILED : DONE;
}

static inline int
count_pair(Table *table, const Entry *added)
{
    size_t slot = added->hash & (table->size - 1);
    for (; table->slots[slot] != EMPTY; slot = (slot + 1) & (table->size - 1)) {
        Entry *entry = table->entries + table->slots[slot];
        if (entry->hash != added->hash || entry->kind != added->kind || entry->form != added->form
            || entry->bits[0] != added->bits[0] || entry->bits[1] != added->bits[1])
            continue;
        int equal = added->form == LONG_FORM ? same(entry->key, added->key) : 1;
        if (equal > 0)
            equal = same(entry->value, added->value);
        if (equal < 0)
            return FAILED;
        if (equal) {
            entry->count += added->count;
            return DONE;
        }
    }
    Py_INCREF(added->key);
    Py_INCREF(added->value);
    table->slots[slot] = (uint32_t)table->used;
    table->entries[table->used++] = *added;
    return DONE;
}

#define BLOCK 64

/* Most of the time would be spent waiting for memory. So each step of a search is taken for a whole
   block of pairs before the next step, which finds what it needs in the cache. */
static int
count_block(Table *table, Entry *added, int count)
{
    while (table->used + BLOCK > table->size / 2)
        if (grow(table) == FAILED)
            return FAILED;
    size_t mask = table->size - 1;
    Py_hash_t value = 0;
    int has_long_keys = 0;
    for (Entry *one = added; one < added + count; one++) {
        if (one == added || one->value != one[-1].value)
            value = PyObject_Hash(one->value);
        if (value == -1 || pack_key(one) == FAILED)
            return FAILED;
        has_long_keys |= one->form == LONG_FORM;
        uint64_t rest = (one->bits[1] + one->form) * 0xC4CEB9FE1A85EC53u;
        one->hash = mixed(one->bits[0] ^ rest ^ rest >> 29, (uint64_t)value);
        __builtin_prefetch(table->slots + (one->hash & mask));
    }
    for (int index = 0; index < count; index++) {
        uint32_t position = table->slots[added[index].hash & mask];
        Entry *entry = table->entries + (position == EMPTY ? 0 : position);
        __builtin_prefetch(entry->bits);
        __builtin_prefetch(&entry->form); /* which may be in the next line of the cache */
    }
    for (int index = 0; has_long_keys && index < count; index++) {
        uint32_t position = table->slots[added[index].hash & mask];
        if (position != EMPTY)
            __builtin_prefetch(table->entries[position].key);
    }
    for (int index = 0; index < count; index++)
        if (count_pair(table, added + index) == FAILED)
            return FAILED;
    return DONE;
}

/* The items of the lists that are added. `counts` is NULL if each pair occurs once. */
typedef struct {
    PyObject **keys, **values;
    Py_ssize_t *counts, size;
} Columns;

static int
count_columns(Table *table, const Columns *columns, uint16_t kind)
{
    Entry added[BLOCK];
    for (Py_ssize_t start = 0; start < columns->size; start += BLOCK) {
        int size = columns->size - start < BLOCK ? (int)(columns->size - start) : BLOCK;
        for (int index = 0; index < size; index++)
            added[index] = (Entry){
                .key = columns->keys[start + index],
                .value = columns->values[start + index],
                .count = columns->counts == NULL ? 1 : columns->counts[start + index],
                .kind = kind,
            };
        if (count_block(table, added, size) == FAILED)
            return FAILED;
    }
    return DONE;
}

#define TOTAL_MAX ((uint64_t)1 << 62)

/* Whether a column has only integers, and no sum can overflow. It is read into `numbers`. */
static int
can_add_up(Table *table, PyObject *counts, Py_ssize_t *numbers)
{
    uint64_t total = table->total;
    for (Py_ssize_t index = 0; index < Py_SIZE(counts); index++) {
        int overflow;
        PyObject *count = PyList_GetItem(counts, index);
        if (!PyLong_CheckExact(count))
            return 0;
        long long number = PyLong_AsLongLongAndOverflow(count, &overflow);
        uint64_t size = number < 0 ? 0 - (uint64_t)number : (uint64_t)number;
        if (overflow || size > TOTAL_MAX || (total += size) > TOTAL_MAX)
            return 0;
        numbers[index] = number;
    }
    table->total = total;
    return 1;
}

static PyObject *
counts_add(Counts *self, PyObject *arguments)
{
    PyObject *keys, *values, *counts = NULL;
    if (!PyArg_ParseTuple(arguments, "O!O!|O!:add", &PyList_Type, &keys, &PyList_Type, &values,
                          &PyList_Type, &counts))
        return NULL;
    Py_ssize_t count = PyList_Size(keys);
    if (PyList_Size(values) != count || (counts != NULL && PyList_Size(counts) != count)) {
        PyErr_SetString(PyExc_ValueError, "the columns have different lengths");
        return NULL;
    }
    PyObject **parts = PyMem_Malloc((size_t)count * (2 * sizeof(PyObject *) + sizeof(Py_ssize_t)));
    if (parts == NULL)
        return PyErr_NoMemory();
    Py_ssize_t *numbers = counts == NULL ? NULL : (Py_ssize_t *)(parts + 2 * count);
    Columns columns = {parts, parts + count, numbers, count};
    for (Py_ssize_t index = 0; index < count; index++) {
        columns.keys[index] = PyList_GetItem(keys, index);
        columns.values[index] = PyList_GetItem(values, index);
    }
    int key_kind = kind_of(columns.keys, count), value_kind = kind_of(columns.values, count);
    int outcome = UNKNOWN;
    if (key_kind >= 0 && value_kind >= 0
        && (counts == NULL || can_add_up(&self->table, counts, numbers)))
        outcome = count_columns(&self->table, &columns, (uint16_t)(key_kind * KINDS + value_kind));
    PyMem_Free(parts);
    return outcome == FAILED ? NULL : PyBool_FromLong(outcome == DONE);
}

/* The columns of one kind of pairs. */
static PyObject *
columns_of(Table *table, uint32_t kind)
{
    PyObject *columns[3] = {NULL, NULL, NULL};
    Py_ssize_t count = 0;
    for (size_t index = 0; index < table->used; index++)
        count += table->entries[index].kind == kind;
    for (int column = 0; column < 3 && !PyErr_Occurred(); column++) {
        PyObject *list = columns[column] = PyList_New(count);
        Py_ssize_t next = 0;
        for (size_t index = 0; list != NULL && index < table->used; index++) {
            Entry *entry = table->entries + index;
            if (entry->kind != kind)
                continue;
            PyObject *part = column == 2 ? PyLong_FromSsize_t(entry->count)
                                         : Py_NewRef(column ? entry->value : entry->key);
            if (part == NULL)
                Py_CLEAR(list);
            else
                PyList_SetItem(list, next++, part);
        }
        columns[column] = list;
    }
    if (columns[0] != NULL && columns[1] != NULL && columns[2] != NULL)
        return Py_BuildValue("NNN", columns[0], columns[1], columns[2]);
    for (int column = 0; column < 3; column++)
        Py_XDECREF(columns[column]);
    return NULL;
}

static void
discard(Table *table)
{
    for (size_t index = 0; index < table->used; index++) {
        Py_DECREF(table->entries[index].key);
        Py_DECREF(table->entries[index].value);
    }
    PyMem_Free(table->entries);
    PyMem_Free(table->slots);
}

static PyObject *
counts_drain(Counts *self, PyObject *Py_UNUSED(none))
{
    Table table = self->table;
    self->table = (Table){NULL, NULL, 0, 0, 0};
    char listed[KINDS * KINDS] = {0};
    PyObject *all = PyList_New(0);
    for (size_t index = 0; all != NULL && index < table.used; index++) {
        uint32_t kind = table.entries[index].kind;
        if (listed[kind])
            continue;
        listed[kind] = 1;
        PyObject *columns = columns_of(&table, kind);
        if (columns == NULL || PyList_Append(all, columns) < 0)
            Py_CLEAR(all);
        Py_XDECREF(columns);
    }
    discard(&table);
    return all;
}

static Py_ssize_t
counts_length(Counts *self)
{
    return (Py_ssize_t)self->table.used;
}

static void
counts_free(PyObject *self)
{
    PyTypeObject *type = Py_TYPE(self);
    discard(&((Counts *)self)->table);
    ((freefunc)PyType_GetSlot(type, Py_tp_free))(self);
    Py_DECREF(type);
}

static PyMethodDef counts_methods[] = {
    {"add", (PyCFunction)(void (*)(void))counts_add, METH_VARARGS, NULL},
    {"drain", (PyCFunction)(void (*)(void))counts_drain, METH_NOARGS, NULL},
    {NULL, NULL, 0, NULL},
};

static PyType_Slot counts_slots[] = {
    {Py_sq_length, counts_length},
    {Py_tp_dealloc, counts_free},
    {Py_tp_methods, counts_methods},
    {0, NULL},
};

PyType_Spec counts_spec = {
    .name = "peerdisco.native.loops.Counts",
    .basicsize = sizeof(Counts),
    .flags = Py_TPFLAGS_DEFAULT,
    .slots = counts_slots,
};
