import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.SplittableRandom;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.atomic.AtomicReference;
import java.util.concurrent.locks.LockSupport;
import org.HdrHistogram.Histogram;
import org.HdrHistogram.SynchronizedHistogram;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.Callback;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/**
 * The load on Kafka: one idempotent producer with acks=all, and one consumer that follows it.
 *
 * <p>One process serves all runs, so that its code stays compiled. Its argument is the brokers'
 * addresses. It reads a command from each line of its input, and answers with a line of JSON. Any
 * error ends the process. kafka.rs writes the commands:
 *
 * <pre>
 * load topic=NAME KEY=VALUE...   creates the topic and loads it
 * load brokers=LIST topic=...    the same at other brokers
 * delete topic=NAME
 * </pre>
 *
 * <p>Keys that begin with "topic." or "producer." are settings of Kafka.
 */
public final class Load {
    private static final short COPIES = 3;
    private static final long SECOND_NS = 1_000_000_000L;
    /** Time limit for the brokers to register, and for the consumer to get its first records. */
    private static final long PATIENCE_NS = 90 * SECOND_NS;
    /** A closed loop reads the clock and samples the latency once in so many records. */
    private static final int GROUP_RECORDS = 100;
    /** The most unanswered records, as for millrace's producer with keys. */
    private static final int UNANSWERED_MOST = 256_000;

    private final Map<String, String> words;
    private final String brokers;
    private final String topic;
    private final int partitions;

    private final AtomicLong acked = new AtomicLong();
    private final AtomicLong failed = new AtomicLong();
    private final AtomicLong read = new AtomicLong();
    private final AtomicReference<Exception> firstError = new AtomicReference<>();
    private final Histogram latencyUs = new SynchronizedHistogram(3);
    private final Histogram lateUs = new Histogram(3);
    private final Callback count = (metadata, error) -> count(error);
    private volatile boolean isOver;

    /** The counts at one moment. */
    private record Reading(long atNs, long acked, long read) {}

    private Load(String brokers, Map<String, String> words) {
        this.words = words;
        this.brokers = brokers;
        topic = words.get("topic");
        partitions = Integer.parseInt(words.get("partitions"));
    }

    public static void main(String[] arguments) {
        try (Admin admin = connect(arguments[0])) {
            System.out.println("{}");
            var input = new BufferedReader(new InputStreamReader(System.in));
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                System.out.println(obey(line.split(" "), admin, arguments[0]));
            }
        } catch (Exception error) {
            error.printStackTrace();
            System.err.println(error);
            System.exit(1);
        }
    }

    private static Admin connect(String brokers) throws Exception {
        Admin admin = Admin.create(Map.of("bootstrap.servers", brokers));
        await("the brokers", () -> admin.describeCluster().nodes().get().size() == COPIES);
        return admin;
    }

    private static String obey(String[] command, Admin admin, String brokers) throws Exception {
        Map<String, String> words = new HashMap<>();
        for (String word : Arrays.copyOfRange(command, 1, command.length)) {
            String[] pair = word.split("=", 2);
            words.put(pair[0], pair[1]);
        }
        switch (command[0]) {
            case "load":
                String others = words.get("brokers");
                if (others == null) {
                    return new Load(brokers, words).run(admin);
                }
                try (Admin theirs = connect(others)) {
                    return new Load(others, words).run(theirs);
                }
            case "delete":
                admin.deleteTopics(List.of(words.get("topic"))).all().get();
                return "{}";
            default:
                throw new IllegalArgumentException("no such command: " + command[0]);
        }
    }

    private interface Condition {
        boolean holds() throws InterruptedException, ExecutionException;
    }

    private static void await(String what, Condition condition) throws Exception {
        long began = System.nanoTime();
        while (!condition.holds()) {
            if (System.nanoTime() - began > PATIENCE_NS) {
                throw new IllegalStateException("gave up waiting for " + what);
            }
            Thread.sleep(20);
        }
    }

    private Map<String, String> settings(String prefix) {
        Map<String, String> found = new HashMap<>();
        words.forEach((key, value) -> {
            if (key.startsWith(prefix)) {
                found.put(key.substring(prefix.length()), value);
            }
        });
        return found;
    }

    private String run(Admin admin) throws Exception {
        var created = new NewTopic(topic, partitions, COPIES).configs(settings("topic."));
        admin.createTopics(List.of(created)).all().get();
        var reader = new FutureTask<Void>(this::follow, null);
        new Thread(reader, "reader").start();
        Map<String, Object> config = new HashMap<>(settings("producer."));
        config.put("bootstrap.servers", brokers);
        Reading[] ends;
        var bytes = new ByteArraySerializer();
        try (var producer = new KafkaProducer<>(config, bytes, bytes)) {
            // The clock starts once every partition has taken a record, and the consumer has it.
            byte[][] values = values();
            for (int partition = 0; partition < partitions; partition++) {
                producer.send(new ProducerRecord<>(topic, partition, null, values[0]), count);
            }
            producer.flush();
            await("the consumer", () -> read.get() >= acked.get() || reader.isDone());
            ends = send(producer, keys(), values);
        }
        isOver = true;
        reader.get();
        if (latencyUs.getTotalCount() == 0) {
            throw new IllegalStateException("no measured record was acked", firstError.get());
        }
        // With a follower out of sync, acks=all would have waited for fewer copies.
        var described = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic);
        if (described.partitions().stream().anyMatch(it -> it.isr().size() < COPIES)) {
            throw new IllegalStateException("a follower is out of sync: " + described);
        }
        return answer(ends[0], ends[1]);
    }

    /** The values that loadgen has made, which the load sends in turn. */
    private byte[][] values() throws Exception {
        byte[] all = Files.readAllBytes(Path.of(words.get("values")));
        int length = Integer.parseInt(words.get("record_bytes"));
        byte[][] values = new byte[all.length / length][];
        Arrays.setAll(values, at -> Arrays.copyOfRange(all, at * length, (at + 1) * length));
        return values;
    }

    /** Numbers of eight digits, as loadgen's keys are. */
    private byte[][] keys() {
        byte[][] keys = new byte[Integer.parseInt(words.get("key_count"))][];
        Arrays.setAll(keys, key ->
            Integer.toString(100_000_000 + key).substring(1).getBytes(StandardCharsets.US_ASCII));
        return keys;
    }

    /**
     * Returns the counts at both ends of the measured time. With a rate, every record is due
     * on a fixed timetable, and its latency counts from then.
     */
    private Reading[] send(KafkaProducer<byte[], byte[]> producer, byte[][] keys, byte[][] values) {
        double rate = Double.parseDouble(words.get("rate"));
        int groupRecords = rate > 0 ? 1 : GROUP_RECORDS;
        var random = new SplittableRandom(1);
        long beganNs = System.nanoTime();
        long fromNs = beganNs + (long) (Double.parseDouble(words.get("warmup_s")) * SECOND_NS);
        long untilNs = fromNs + (long) (Double.parseDouble(words.get("seconds")) * SECOND_NS);
        long answeredBefore = answered();
        Reading first = null;
        for (long sent = 0; ; ) {
            // The producer answers every record within its delivery timeout.
            while (sent - (answered() - answeredBefore) >= UNANSWERED_MOST) {
                LockSupport.parkNanos(SECOND_NS / 1000);
            }
            long nowNs = System.nanoTime();
            long dueNs = rate > 0 ? beganNs + (long) (sent * (SECOND_NS / rate)) : nowNs;
            for (; nowNs < dueNs; nowNs = System.nanoTime()) {
                LockSupport.parkNanos(dueNs - nowNs);
            }
            if (first == null && nowNs >= fromNs) {
                first = new Reading(nowNs, acked.get(), read.get());
            }
            if (nowNs >= untilNs) {
                return new Reading[] {first, new Reading(nowNs, acked.get(), read.get())};
            }
            Callback last = count;
            if (dueNs >= fromNs) {
                lateUs.recordValue((nowNs - dueNs) / 1000);
                last = (metadata, error) -> sample(dueNs, error);
            }
            for (int left = groupRecords; left > 0; left--, sent++) {
                byte[] key = keys.length == 0 ? null : keys[random.nextInt(keys.length)];
                byte[] value = values[(int) (sent % values.length)];
                producer.send(new ProducerRecord<>(topic, key, value), left == 1 ? last : count);
            }
        }
    }

    private long answered() {
        return acked.get() + failed.get();
    }

    private void count(Exception error) {
        if (error == null) {
            acked.incrementAndGet();
        } else {
            failed.incrementAndGet();
            firstError.compareAndSet(null, error);
        }
    }

    private void sample(long dueNs, Exception error) {
        count(error);
        if (error == null) {
            latencyUs.recordValue((System.nanoTime() - dueNs) / 1000);
        }
    }

    /** Visits every record of every partition, without a group and without commits. */
    private void follow() {
        Map<String, Object> config =
            Map.of("bootstrap.servers", brokers, "auto.offset.reset", "earliest");
        var bytes = new ByteArrayDeserializer();
        try (var consumer = new KafkaConsumer<>(config, bytes, bytes)) {
            List<TopicPartition> all = new ArrayList<>();
            for (int partition = 0; partition < partitions; partition++) {
                all.add(new TopicPartition(topic, partition));
            }
            consumer.assign(all);
            int length = Integer.parseInt(words.get("record_bytes"));
            while (!isOver) {
                var records = consumer.poll(Duration.ofMillis(100));
                for (ConsumerRecord<byte[], byte[]> record : records) {
                    if (record.value().length != length) {
                        throw new IllegalStateException("a value has another length: " + record);
                    }
                }
                read.addAndGet(records.count());
            }
        }
    }

    private String answer(Reading first, Reading last) {
        Map<String, Number> fields = Map.of(
            "acked", acked.get(),
            "failed", failed.get(),
            "seconds", (double) (last.atNs() - first.atNs()) / SECOND_NS,
            "measured_acked", last.acked() - first.acked(),
            "measured_read", last.read() - first.read(),
            "behind", Math.max(0, last.acked() - last.read()),
            "p50_us", latencyUs.getValueAtPercentile(50),
            "p99_us", latencyUs.getValueAtPercentile(99),
            "p999_us", latencyUs.getValueAtPercentile(99.9),
            "late_p99_us", lateUs.getValueAtPercentile(99));
        List<String> pairs = new ArrayList<>();
        fields.forEach((key, value) -> pairs.add("\"" + key + "\":" + value));
        return "{" + String.join(",", pairs) + "}";
    }
}
