// Package undo defines the source's undo journal. It is a stored format: a journal
// written by any release must remain readable.
package undo
