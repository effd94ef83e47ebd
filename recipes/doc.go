// Package recipes has no code. Its directory has a package for each way in which programs coordinate
// through keys and leases: locks, elections, semaphores, barriers, counters, groups, queues, topics
// and published settings. The packages httpapi and rpc serve them to remote callers.
//
// Code belongs here if it needs only the SDK and does not concern the service registry. The guide
// docs/guides/go.md helps to choose a recipe.
package recipes
