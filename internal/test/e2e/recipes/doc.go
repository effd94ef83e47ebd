// Package recipes checks the guarantees of locks, elections, queues, topics and shell jobs under
// faults.
package recipes
