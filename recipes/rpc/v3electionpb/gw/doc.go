// Package v3electionpb, which may change in any release, serves etcd's election service as JSON
// over HTTP.
package v3electionpb
