// Appends 10,000 binary records through a gateway, and reads them back: java RoundTrip.java [URL]
import java.net.URI;
import java.net.http.*;
import java.util.*;
import java.util.stream.*;

class RoundTrip {
    public static void main(String[] args) throws Exception {
        var shard = (args.length > 0 ? args[0] : "http://127.0.0.1:7080") + "/v1/shards/0";
        // No value is UTF-8, so each comes back in `value_base64`.
        var values = IntStream.range(0, 10_000)
            .mapToObj(n -> Base64.getEncoder().encodeToString(new byte[] {-1, 0, (byte) (n >> 8), (byte) n})).toList();
        var body = values.stream().map(it -> "{\"value_base64\":\"" + it + "\"}").collect(Collectors.joining("\n"));

        var post = HttpRequest.newBuilder(URI.create(shard + "?format=json"));
        var first = send(post.POST(HttpRequest.BodyPublishers.ofString(body))).split("\"first\":")[1].split(",")[0];

        // With `follow`, one answer has all records. Without it, an answer ends at about 1 MiB.
        var found = send(HttpRequest.newBuilder(URI.create(shard + "?count=10000&follow=true&from=" + first)))
            .lines().map(line -> line.split("\"value_base64\":\"")[1].split("\"")[0]).toList();
        if (!found.equals(values)) throw new AssertionError("the records differ");
        System.out.println(found.size() + " records are equal");
    }

    static String send(HttpRequest.Builder request) throws Exception {
        var answer = HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.ofString());
        if (answer.statusCode() != 200) throw new java.io.IOException(answer.body());
        return answer.body();
    }
}
