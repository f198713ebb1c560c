// Package textfile reads tokens, keys and PEM files that may have passed through
// an editor or a Windows shell. It keeps no state.
package textfile
