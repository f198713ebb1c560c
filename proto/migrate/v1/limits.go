package migratev1

// MaxMessageBytes bounds a message between daemons, in either direction; the
// inventory of a tree with a hundred thousand mappings is a few megabytes.
// What gRPC takes by default is less than that.
const MaxMessageBytes = 64 << 20

// Bounds on the headers of a call, and on those of its answer with the text of its error. gRPC would collect 16 MiB of each.
const (
	MaxCallHeaderBytes   = 2 << 10
	MaxAnswerHeaderBytes = 64 << 10
)

// How many messages and texts of lists one message of an agent's may have in it, see [Counting]. An answer tells of each descriptor or
// connection of a tree or a host; of reports, which tell of rounds and findings, many may be under way.
const (
	MaxAnswerParts = 1 << 20
	MaxReportParts = 1 << 14
)
