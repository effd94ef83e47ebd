// Package recovery tests backups, restores, damaged data and the loss of the quorum.
package recovery
