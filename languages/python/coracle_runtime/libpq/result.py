"""The result of a statement, with the interface of psycopg's `PGresult`, and the text of error messages."""

import enum
import re

from . import Error
from .protocol import Column

# The longest part of a statement that an error message quotes, and how much of it follows the error's position.
EXCERPT_CHARACTERS = 60
EXCERPT_CHARACTERS_AFTER = 10
NO_COLUMN = Column()
COUNTED_COMMAND = re.compile(rb"(?:INSERT ([0-9]+)|SELECT|UPDATE|DELETE|MERGE|FETCH|MOVE|COPY) ([0-9]+)")


class Status(enum.IntEnum):
    """libpq's ExecStatusType."""

    EMPTY_QUERY = 0
    COMMAND_OK = 1
    TUPLES_OK = 2
    COPY_OUT = 3
    COPY_IN = 4
    BAD_RESPONSE = 5
    NONFATAL_ERROR = 6
    FATAL_ERROR = 7
    COPY_BOTH = 8
    SINGLE_TUPLE = 9
    PIPELINE_SYNC = 10
    PIPELINE_ABORTED = 11
    TUPLES_CHUNK = 12


class Result:
    def __init__(self, status, columns=(), error_message=b""):
        self.status = status
        self.columns = columns
        self.rows = []
        self.parameter_types = ()
        self.command_status = b""
        self.fields = {}
        self.error_message = error_message

    @classmethod
    def from_fields(cls, status, fields, statement=None, encoding="utf-8"):
        result = cls(status, error_message=format_error(status, fields, statement, encoding))
        result.fields = fields
        return result

    def __repr__(self):
        return f"<PGresult [{Status(self.status).name}] at {id(self):#x}>"

    def clear(self):
        self.__init__(Status.FATAL_ERROR)
        self.command_status = None

    def get_error_message(self, encoding="utf-8"):
        message = self.error_message
        if "S" in self.fields:
            message = message.removeprefix(self.fields["S"] + b":")
        return message.decode(encoding, "replace").strip() or "no error details available"

    def error_field(self, fieldcode):
        return self.fields.get(chr(fieldcode))

    @property
    def ntuples(self):
        return len(self.rows)

    @property
    def nfields(self):
        return len(self.columns)

    def column(self, number):
        return self.columns[number] if 0 <= number < len(self.columns) else NO_COLUMN

    def fname(self, column_number):
        return self.column(column_number).name

    def ftable(self, column_number):
        return self.column(column_number).table

    def ftablecol(self, column_number):
        return self.column(column_number).position

    def fformat(self, column_number):
        return self.column(column_number).format

    def ftype(self, column_number):
        return self.column(column_number).type

    def fmod(self, column_number):
        return self.column(column_number).modifier

    def fsize(self, column_number):
        return self.column(column_number).size

    @property
    def binary_tuples(self):
        return int(bool(self.columns) and all(column.format for column in self.columns))

    def get_value(self, row_number, column_number):
        try:
            return self.rows[row_number][column_number]
        except IndexError:
            return None

    @property
    def nparams(self):
        return len(self.parameter_types)

    def param_type(self, param_number):
        return self.parameter_types[param_number] if 0 <= param_number < self.nparams else 0

    @property
    def command_tuples(self):
        match = COUNTED_COMMAND.fullmatch(self.command_status or b"")
        return int(match[2]) if match else None

    @property
    def oid_value(self):
        match = COUNTED_COMMAND.fullmatch(self.command_status or b"")
        return int(match[1] or 0) if match else 0

    def set_attributes(self, descriptions):
        if self.columns:
            raise Error("failed to set attributes: the result already has columns")
        self.columns = [Column(*description) for description in descriptions]


def format_error(status, fields, statement, encoding):
    """Formats the fields of an error or a notice as libpq does by default."""
    if "P" in fields:
        position = fields["P"]
    else:
        position = fields.get("p", b"")
        statement = fields.get("q")

    lines = [fields.get("S", b"ERROR") + b":  " + fields.get("M", b"")]
    if position.isdigit() and statement:
        excerpt = point_at(statement.decode(encoding, "surrogateescape"), int(position) - 1)
        lines.append(excerpt.encode(encoding, "surrogateescape"))
    elif position:
        lines[0] += b" at character " + position

    labels = {"D": b"DETAIL", "H": b"HINT", "q": b"QUERY"}
    if status == Status.FATAL_ERROR:
        labels["W"] = b"CONTEXT"
    lines += [label + b":  " + fields[code] for code, label in labels.items() if code in fields]
    return b"\n".join(lines) + b"\n"


def point_at(statement, index):
    """Returns the line that contains a character, and a second line with a caret under it."""
    before = re.split(r"\r\n|\r|\n", statement[:index])
    after = re.match(r"[^\r\n]*", statement[index:])[0]
    line = (before[-1] + after).replace("\t", " ")
    column = len(before[-1])

    end = min(len(line), max(EXCERPT_CHARACTERS, column + EXCERPT_CHARACTERS_AFTER))
    start = max(0, end - EXCERPT_CHARACTERS)
    prefix = f"LINE {len(before)}: " + ("..." if start else "")
    suffix = "..." if end < len(line) else ""
    indent = " " * (len(prefix) + column - start)
    return f"{prefix}{line[start:end]}{suffix}\n{indent}^"
