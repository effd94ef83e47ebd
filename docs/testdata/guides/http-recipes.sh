start_server
start_enrolled_agent --http-listen 127.0.0.1:2379
eventually curl -sf localhost:2379/v1/queues/outbox
