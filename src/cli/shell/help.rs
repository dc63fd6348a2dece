//! The shell's help, and the commands that it names.

pub(super) const HELP: &str = "\
GET KEY | GET TABLE ROW COLUMN         read a value
PUT KEY VALUE                          write a value: the rest of the line (SET does the same)
PUTCELL TABLE ROW COLUMN VALUE         write a value in a table: again the rest of the line
UPDATE KEY VALUE                       write a value only if it exists; UPDATECELL in a table
DELETE KEY | DELETE TABLE ROW COLUMN   remove a value
DELETEROW TABLE ROW                    remove a row with all its columns
ADD KEY N | ADD TABLE ROW COLUMN N     add to a number, and show the result
APPEND KEY VALUE                       append to a value; APPENDCELL in a table
PATCH KEY JSON                         change fields of a JSON value; PATCHCELL in a table
TXN JSON                               apply a transaction: {\"if\": […], \"then\": […]}
LIST [TABLE]                           list the keys, or the rows of a table
COUNT [TABLE]                          count the keys, or the rows of a table
JOIN HOST:PORT                         add the waiting worker at that address
LEAVE [ID]                             drain a worker, then remove it;
                                       without an id, the node this shell is connected to
COORDINATORS                           list the coordinators
COORDINATORS ADD HOST:PORT             add the empty coordinator at that address
COORDINATORS REMOVE ID                 remove a coordinator, by number or HOST:PORT
SPLIT SHARD [POSITION]                 split a shard, in the middle or at POSITION
STATUS                                 show the coordinators, workers and shards
HELP                                   show this help
EXIT, QUIT                             leave the shell
Put a name with spaces in quotes; a whole value may be quoted, too: '' is empty, \"a\\nb\" has two lines.
Also: get:KEY  put:KEY:VALUE  update:KEY:VALUE  delete:KEY";

/// Returns the commands that begin the lines of the help, and those that it mentions in passing.
pub(super) fn commands() -> Vec<&'static str> {
    let first = HELP.lines().filter_map(|line| line.split([' ', ',']).next());
    let listed = first.filter(|word| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_uppercase()));
    listed.chain(["SET", "UPDATECELL", "APPENDCELL", "PATCHCELL", "QUIT"]).collect()
}
