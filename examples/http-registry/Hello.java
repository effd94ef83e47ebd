// Registers itself with Muster over HTTP, and looks up the services python-hello and node-hello.
// It needs Java 17 or later. It parses responses with regular expressions to avoid dependencies;
// use a JSON library in real code. See docs/reference/http.md.
//
//     java Hello.java
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.regex.Pattern;

public class Hello {
    static final String MUSTER = System.getenv().getOrDefault("MUSTER", "http://127.0.0.1:2379");
    static final HttpClient client = HttpClient.newHttpClient();

    static HttpResponse<String> muster(String method, String path, String body) throws IOException, InterruptedException {
        var request = HttpRequest.newBuilder(URI.create(MUSTER + path)).timeout(Duration.ofSeconds(5))
            .method(method, HttpRequest.BodyPublishers.ofString(body)).build();
        return client.send(request, HttpResponse.BodyHandlers.ofString());
    }

    /** Returns the groups of each match of the pattern, joined by a colon. */
    static List<String> all(String json, String pattern) {
        return Pattern.compile(pattern).matcher(json).results()
            .map(m -> m.groupCount() == 1 ? m.group(1) : m.group(1) + ":" + m.group(2)).toList();
    }

    /** Keeps the instance registered across outages and lost leases. */
    static void announce(String name, String registration) {
        String lease = null;
        double every = 1;
        while (true) {
            try {
                var answer = lease == null ? muster("PUT", "/v1/services/" + name, registration)
                    : muster("POST", "/v1/leases/" + lease + "/renew", "");
                if (answer.statusCode() == 200) {
                    lease = all(answer.body(), "\"lease\":\"(\\w+)\"").get(0);
                    every = Double.parseDouble(all(answer.body(), "\"renew_every\":([0-9.]+)").get(0));
                } else {
                    every = 1;
                    if (answer.statusCode() == 404) lease = null; // the registration is gone: register again
                    // 409: another program has registered this id. Keep renewing until a 404 shows that it is free.
                    System.err.println("Muster: " + answer.body());
                }
            } catch (IOException e) {
                every = 1;
                System.err.println("Muster: " + e);
            } catch (InterruptedException e) {
                return;
            }
            try {
                Thread.sleep((long) (every * 1000));
            } catch (InterruptedException e) {
                return;
            }
        }
    }

    /** Returns the addresses of all healthy instances. */
    static List<String> find(String service) throws IOException, InterruptedException {
        return all(muster("GET", "/v1/services/" + service, "").body(), "\"addr\":\"([^\"]+)\",\"port\":(\\d+)");
    }

    public static void main(String[] args) throws IOException {
        var requests = new AtomicInteger();
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        server.createContext("/", exchange -> {
            var text = "hello_requests_total " + requests.incrementAndGet() + "\n"; // for Prometheus
            try {
                if (!exchange.getRequestURI().getPath().equals("/metrics"))
                    text = "hello from Java; others are at " + find("python-hello") + find("node-hello") + "\n";
            } catch (InterruptedException e) {
                Thread.currentThread().interrupt();
            }
            exchange.getResponseHeaders().set("Content-Type", "text/plain");
            exchange.sendResponseHeaders(200, text.length());
            exchange.getResponseBody().write(text.getBytes());
            exchange.close();
        });
        server.start();
        System.out.println("hello at http://127.0.0.1:" + server.getAddress().getPort());
        announce("java-hello/instances/one", String.format(
            "{\"endpoints\": [{\"name\": \"http\", \"addr\": \"127.0.0.1\", \"port\": %d}], \"ttl\": 15}", server.getAddress().getPort()));
    }
}
