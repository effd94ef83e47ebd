package systemd

type PriorityWriter = priorityWriter
