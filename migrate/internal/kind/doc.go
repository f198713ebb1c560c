// Package kind defines the lifecycle of a kind of kernel state ([Process], [File], [Tree] and
// [Prestage]), the contexts that its steps receive, and helpers that several kinds need.
//
// A kind keeps its own state. It declares the lifetime in a package-level variable with
// [PerMigration], [PerImage], [PerPrestage] or [PerRestore]. The state has no lock: a process
// kind that changes it must set DumpsInTurn or RestoresInTurn.
//
// A process kind with a Refresh step is part of a [Baseline]: it is dumped before the freeze, and
// not again if a [Witness] proves it unchanged.
package kind
