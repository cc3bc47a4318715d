import java.nio.file.*;
import java.security.*;
import java.util.*;
import java.util.stream.*;

/** What Java libraries commonly do, and the ways in which they fail. */
public class Probe {
    static final List<Object> kept = new ArrayList<>();

    public static Object run(String what) throws Exception {
        switch (what) {
            case "values":
                return Arrays.asList(1.5, 0.5f, (1L << 60) + 1, true, 'c', "Köln 🙂", null, Double.NaN,
                    new double[][] {{1}, {2}}, new boolean[] {true}, new byte[] {-1}, new String[] {"a"},
                    Map.of(1, List.of(false)));
            case "object":
                return List.of(java.time.DayOfWeek.MONDAY);
            case "security":
                UUID.randomUUID();
                javax.crypto.Cipher.getInstance("AES/GCM/NoPadding");
                java.util.logging.Logger.getLogger("probe").info("logged");
                return MessageDigest.getInstance("SHA-256").digest().length;
            case "native":
                Path library = Files.createTempDirectory(Path.of(System.getProperty("user.home")), "").resolve("copy.so");
                Files.copy(Path.of(System.getProperty("java.home"), "lib", "libj2pcsc.so"), library);
                System.load(library.toString());
                return Files.size(Files.createTempFile("probe", ""));
            case "jmx":
                return Files.size(Files.copy(Path.of(System.getProperty("java.home"), "conf/management/jmxremote.access"),
                    Files.createTempDirectory("").resolve("copy")));
            case "parallel":
                return IntStream.range(0, 1000).parallel().sum();
            case "garbage":
                for (int i = 0; i < 2000; i++) { kept.clear(); kept.add(new byte[1 << 20]); }
                return Runtime.getRuntime().totalMemory() >> 20;
            case "heap":
                return new long[100_000_000].length;
            case "absent":
                return System.getProperty("absent").length();
            case "sleep":
                Thread.sleep(600_000);
            case "exit":
                System.exit(3);
            default:
                return what;
        }
    }
}
