// The Kafka client of `scripts/lab topics --table`: Table.java BROKERS STEP [NUMBER]...

import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

static final int VALUE_BYTES = 200;
static final long SECOND = 1_000_000_000L;
static final long PROBE_EVERY = SECOND / 200;
static final long WARM_UP = 10 * SECOND;

Map<String, Object> settings;

/// It begins with its number, and cannot be compressed.
byte[] valueOf(long number) {
    var value = new byte[VALUE_BYTES];
    new SplittableRandom(number).nextBytes(value);
    return ByteBuffer.wrap(value).putLong(number).array();
}

/// Kafka gets the segments that millrace has by default. With its own, it would clean only twice.
void create(boolean isKafka) throws Exception {
    var compacted = new HashMap<>(Map.of("cleanup.policy", "compact"));
    if (isKafka) {
        compacted.put("segment.bytes", String.valueOf(64 << 20));
    }
    var topics = Stream.of("table", "plain", "beside").map(it -> new NewTopic(it, 1, (short) 3)).toList();
    topics.getFirst().configs(compacted);
    try (var admin = Admin.create(settings)) {
        admin.createTopics(topics).all().get();
    }
}

KafkaProducer<byte[], byte[]> producer(int lingerMs, int batchBytes) {
    var own = new HashMap<>(settings);
    own.putAll(Map.of("linger.ms", lingerMs, "batch.size", batchBytes));
    return new KafkaProducer<>(own, new ByteArraySerializer(), new ByteArraySerializer());
}

/// Gives the keys the values with these numbers in turn, at `rate` unless that is 0.
/// Returns the p99 of a producer beside it, in milliseconds.
double write(String topic, long keys, long from, long to, long rate) throws Exception {
    var failure = new AtomicReference<Exception>();
    var waits = Collections.synchronizedList(new ArrayList<Long>());
    try (var loading = producer(5, 256 << 10); var probing = producer(0, 16 << 10)) {
        long began = System.nanoTime(), probed = began;
        for (long number = from; number < to && failure.get() == null; number++) {
            if (rate > 0 && number % 10 == 0) {
                LockSupport.parkNanos(began + (number - from) * SECOND / rate - System.nanoTime());
            }
            var key = ByteBuffer.allocate(Long.BYTES).putLong(number % keys).array();
            loading.send(new ProducerRecord<>(topic, key, valueOf(number)),
                    (_, error) -> failure.compareAndSet(null, error));
            long now = System.nanoTime();
            if (now - probed >= PROBE_EVERY) {
                probed = now;
                probing.send(new ProducerRecord<>("beside", key), (_, error) -> {
                    failure.compareAndSet(null, error);
                    if (now - began > WARM_UP) {
                        waits.add(System.nanoTime() - now);
                    }
                });
            }
        }
    }
    if (failure.get() != null) {
        throw failure.get();
    }
    return waits.stream().sorted().skip(waits.size() * 99L / 100).findFirst().orElseThrow() / 1e6;
}

/// Reads the table, which must have exactly the last of so many values. Returns seconds and records.
String read(int keys, long written) {
    var all = List.of(new TopicPartition("table", 0));
    var own = new HashMap<>(settings);
    own.put("max.poll.records", 10_000);
    var last = new long[keys];
    try (var consumer = new KafkaConsumer<>(own, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
        consumer.assign(all);
        consumer.seekToBeginning(all);
        long end = consumer.endOffsets(all).get(all.getFirst()), began = System.nanoTime(), count = 0;
        while (consumer.position(all.getFirst()) < end) {
            for (var found : consumer.poll(Duration.ofMillis(100))) {
                long number = ByteBuffer.wrap(found.value()).getLong();
                boolean isRight = Arrays.equals(found.value(), valueOf(number));
                last[(int) ByteBuffer.wrap(found.key()).getLong()] = isRight ? number : -1;
                count++;
            }
        }
        double seconds = (System.nanoTime() - began) / 1e9;
        if (!IntStream.range(0, keys).allMatch(key -> last[key] == written - keys + key)) {
            throw new IllegalStateException("a key lacks its last value");
        }
        return seconds + " " + count;
    }
}

void main(String[] arguments) throws Exception {
    settings = Map.of("bootstrap.servers", arguments[0]);
    IntToLongFunction number = at -> Long.parseLong(arguments[at]);
    switch (arguments[1]) {
        case "create" -> create(arguments[2].equals("kafka"));
        case "write" -> IO.println(write(arguments[2], number.applyAsLong(3), number.applyAsLong(4),
                number.applyAsLong(5), number.applyAsLong(6)));
        case "read" -> IO.println(read(Integer.parseInt(arguments[2]), number.applyAsLong(3)));
        default -> throw new IllegalArgumentException(arguments[1]);
    }
}
