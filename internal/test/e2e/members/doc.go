// Package members tests how members start, join, fail and are diagnosed.
package members
