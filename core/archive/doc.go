// Package archive defines the format of continuous backups.
package archive
