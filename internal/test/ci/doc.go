// Package ci tests the scripts in .ci on a small module of the same layout.
package ci
