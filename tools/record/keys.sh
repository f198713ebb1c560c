# The keys of a journal entry. A sample has only those of the moment at which it was taken.

sed -n '/^type entry struct/,/^}/s/.*json:"\([a-z_]*\).*/\1/p' "$tree/agent/internal/session/entry.go" >"$out/entry-keys.txt"
