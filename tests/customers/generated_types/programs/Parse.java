import com.fasterxml.jackson.databind.ObjectMapper;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Map;
import org.openapitools.client.JSON;

/** Parses each line of a file, which has the name of a type and a body, and prints the result. */
public class Parse {
    public static void main(String[] arguments) throws Exception {
        ObjectMapper mapper = JSON.getDefault().getMapper();
        for (String line : Files.readAllLines(Path.of(arguments[0]))) {
            String[] parts = line.split(" ", 2);
            String result;
            try {
                Class<?> type = Class.forName("org.openapitools.client.model." + parts[0]);
                result = mapper.writeValueAsString(Map.of("value", mapper.readValue(parts[1], type)));
            } catch (Exception error) {
                result = mapper.writeValueAsString(Map.of("error", error.toString()));
            }
            System.out.println(result);
        }
    }
}
