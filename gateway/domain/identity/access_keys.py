"""The valid forms of access keys and secrets that an operator supplies."""

import re
from typing import Final

ACCESS_KEY_PATTERN: Final = re.compile(r"[A-Za-z0-9_+.@-]{3,128}")
ACCESS_KEY_RULE: Final = "3 to 128 characters from A-Z a-z 0-9 _ + . @ -"
SECRET_PATTERN: Final = re.compile(r"[\x21-\x7e]{8,128}")
