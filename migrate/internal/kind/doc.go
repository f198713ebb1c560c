// Package kind defines the lifecycle of a kind of kernel state ([Process], [File], [Tree] and
// [Prestage]), the contexts that its steps receive, and helpers that several kinds need.
//
// A kind keeps its own state. It declares the lifetime in a package-level variable with
// [PerMigration], [PerImage], [PerPrestage] or [PerRestore]. The state has no lock: a process
// kind that changes it must set DumpsInTurn or RestoresInTurn.
package kind
