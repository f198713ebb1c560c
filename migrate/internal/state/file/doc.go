// Package file dumps, checks and restores files, directories, devices, locks and the objects whose content is transferred.
package file
