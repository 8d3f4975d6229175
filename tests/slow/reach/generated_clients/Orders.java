import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.HashSet;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.model.Error;
import org.openapitools.client.model.StreamSettings;
import org.openapitools.client.model.WorkerRequest;

/** Uses the generated Java client at the gateway of this URL. orders.go does the same. */
public final class Orders {
    private static final int RECORDS = 100;
    private static final int SHARDS = 3;
    /** It does not fit 32 bits. */
    private static final long RETENTION_BYTES = 1L << 40;

    private static void check(boolean holds, String what, Object found) {
        if (!holds) {
            throw new AssertionError("wrong " + what + ": " + found);
        }
    }

    public static void main(String[] arguments) throws Exception {
        // The default of 10 s is shorter than a receive may wait.
        var api = new DefaultApi(new ApiClient().setBasePath(arguments[0]).setReadTimeout(60_000));

        var settings = new StreamSettings().shards(SHARDS).retentionBytes(RETENTION_BYTES);
        var stream = api.createStream("orders", settings);
        check(stream.getRetentionBytes() == RETENTION_BYTES, "stream", stream);
        check(stream.getRetentionAgeS() == null, "stream", stream);

        appendAll(api);
        long[] ends = work(api);
        for (var shard : api.streamListShards("orders", null)) {
            check(shard.getEnd() == ends[shard.getShard()], "end", shard);
        }
        String lines = api.streamReadAll("orders", null, null, null, null, null, null, null);
        check(lines.lines().count() == RECORDS, "lines", lines);

        try {
            check(false, "stream", api.getStream("missing"));
        } catch (ApiException refusal) {
            var error = Error.fromJson(refusal.getResponseBody());
            check(error.getError().equals("not_found"), "error", error);
        }
    }

    /** The answer has one form for a single shard, and another for several. */
    private static void appendAll(DefaultApi api) throws ApiException {
        var one = api.streamAppendByKey("orders", "café 0\n", null, "0", null, null);
        check(one.getRecords() == 1 && one.getEnd() == 1, "append", one);
        var lines = new StringBuilder();
        for (int number = 1; number < RECORDS; number++) {
            lines.append("{\"key\":\"" + number + "\",\"value\":\"café " + number + "\"}\n");
        }
        var rest = api.streamAppendByKey("orders", lines.toString(), "json", null, null, null);
        check(rest.getRecords() == RECORDS - 1, "append", rest);
        check(rest.getShards().size() == SHARDS, "append", rest);
    }

    /** Receives each record once, and leaves. Returns the next offset of each shard. */
    private static long[] work(DefaultApi api) throws ApiException {
        var request = new WorkerRequest();
        var seen = new HashSet<String>();
        var ends = new long[SHARDS];
        var deadline = Instant.now().plusSeconds(120);
        int waitS = 1;
        int leaseS = 60;
        while (seen.size() < RECORDS) {
            check(Instant.now().isBefore(deadline), "count at the deadline", seen.size());
            var answer = api.streamReceive(
                "orders", "billing", request, null, null, null, waitS, leaseS, null);
            for (var record : answer.getRecords()) {
                check(record.getValue().equals("café " + record.getKey()), "value", record);
                check(seen.add(record.getKey()), "key", record);
                check(record.getOffset() == ends[record.getShard()]++, "offset", record);
                var time = Instant.EPOCH.plus(record.getTimestamp(), ChronoUnit.MICROS);
                check(Duration.between(time, Instant.now()).toHours() == 0, "time", record);
            }
            request.setToken(answer.getToken());
        }
        var left = api.streamLeave("orders", "billing", request);
        check(left.getNotices().isEmpty(), "notices", left);
        return ends;
    }
}
