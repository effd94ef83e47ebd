// Package v3electionpb, which may change in any release, holds the generated messages and stubs of
// etcd's election service.
package v3electionpb
