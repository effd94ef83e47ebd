// Package upgrade opens the files of every release, and upgrades clusters from the last one.
package upgrade
